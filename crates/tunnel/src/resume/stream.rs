//! The state machine on a replaceable connection. Without one, reads and writes wait.

use std::io::{ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use super::machine::{Machine, Offsets, ResumeError, first_bytes};
use super::replay::ReplayBuffer;
use crate::io::BoxIo;
use crate::liveness::lifecycle::Event;
use crate::liveness::line::Line;
use crate::{Settings, Windows};

/// The maximum bytes that one read or write moves in memory to remove or add a header.
const MAX_COPY: usize = 32 << 10;

/// A handle that gives a resumable stream its next connection. It does not keep the stream open.
#[derive(Clone)]
pub struct ResumeHandle(Weak<Mutex<State>>);

/// The byte stream that h2 runs on. Only one task may use it, and that must keep reading, because acknowledgments
/// arrive among the data.
struct ResumableStream(Arc<Mutex<State>>);

struct State {
    machine: Machine,
    connection: Option<Connection>,
    /// The session's state and how long it waits for a new connection, once [`ResumeHandle::enable`] has set them.
    line: Option<(Arc<Line>, Duration)>,
    waker: Waker,
    /// Whether a write waits for an acknowledgment.
    is_full: bool,
    /// The flag behind [`ResumeHandle::was_closed`].
    was_closed: bool,
}

struct Connection {
    io: BoxIo,
    /// Whether a write has failed. Reading goes on, since the peer may have ended the tunnel on purpose.
    has_write_failed: bool,
    /// Dropping this completes the receiver that [`ResumeHandle::resume`] returned.
    _in_use: Option<oneshot::Sender<()>>,
}

impl ResumeHandle {
    /// Starts a resumable stream on its first connection, after the greeting.
    pub fn wrap(io: BoxIo, settings: &Settings) -> (BoxIo, ResumeHandle) {
        let state = Arc::new(Mutex::new(State {
            machine: Machine::new(ReplayBuffer::new(
                settings.connection_window as usize,
                settings.replay.clone(),
            )),
            connection: Some(Connection { io, has_write_failed: false, _in_use: None }),
            line: None,
            waker: Waker::noop().clone(),
            is_full: false,
            was_closed: false,
        }));
        let handle = ResumeHandle(Arc::downgrade(&state));
        (Box::new(ResumableStream(state)), handle)
    }

    /// Runs `action` under the stream's lock. Returns `None` if the stream has been dropped.
    fn with<T>(&self, action: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.0.upgrade().map(|state| action(&mut state.lock()))
    }

    /// Makes the loss of the connection suspend the session of `windows`, which then ends after `timeout` without
    /// another. Before this call, such a loss ends the stream.
    pub(crate) fn enable(&self, windows: &Windows, timeout: Duration) {
        self.with(|state| {
            windows.payloads.get_or_init(|| state.machine.replay.payloads.clone());
            state.line = Some((windows.line().clone(), timeout));
        });
    }

    /// Returns the bytes received so far.
    pub fn received(&self) -> u64 {
        self.with(|state| state.machine.received()).unwrap_or_default()
    }

    /// Checks whether [`ResumeHandle::resume`] would succeed now.
    pub fn check(&self, offsets: Offsets) -> std::result::Result<(), ResumeError> {
        self.with(|state| state.machine.check(offsets)).unwrap_or(Err(ResumeError::Closed))
    }

    /// Continues on `io`, and closes the previous connection. The receiver completes when `io` is closed in turn.
    pub fn resume(
        &self,
        io: BoxIo,
        offsets: Offsets,
    ) -> std::result::Result<oneshot::Receiver<()>, ResumeError> {
        let resumed = self.with(|state| {
            let has_progressed = state.machine.has_progressed(offsets);
            state.machine.resume(offsets)?;
            state.was_closed = false;
            let (in_use, closed) = oneshot::channel();
            state.connection = Some(Connection { io, has_write_failed: false, _in_use: Some(in_use) });
            if let Some((line, _)) = &state.line {
                line.send(Event::Resumed { has_progressed });
            }
            state.waker.wake_by_ref();
            Ok(closed)
        });
        resumed.unwrap_or(Err(ResumeError::Closed))
    }

    /// Closes the connection that was attached with these offsets, if it is still in use.
    pub fn disconnect(&self, offsets: Offsets) {
        self.with(|state| {
            if state.machine.attempt() == offsets.attempt {
                state.disconnect();
            }
        });
    }

    /// Returns whether there is a connection, which may be silent.
    pub fn is_connected(&self) -> bool {
        self.with(|state| state.connection.is_some()).unwrap_or_default()
    }

    /// Returns whether a working connection has ended with an end of file. Unlike a reset, that comes from the peer's
    /// process or from a proxy, and not from a firewall.
    pub fn was_closed(&self) -> bool {
        self.with(|state| state.was_closed).unwrap_or_default()
    }

    /// Closes a silent connection. The session stays suspended, with the same deadline.
    pub fn release(&self) {
        let released = self.with(|state| {
            let is_down = state.line.as_ref().is_some_and(|(line, _)| line.link().is_down());
            if is_down { state.connection.take() } else { None }
        });
        // The connection closes here, outside the lock.
        drop(released);
    }
}

impl State {
    /// Closes the connection. The session waits for another if resumption is enabled, and otherwise the stream ends.
    fn disconnect(&mut self) {
        match (self.connection.take(), &self.line) {
            (None, _) => {}
            (Some(_), Some((line, timeout))) if !self.machine.has_ended() => {
                line.send(Event::ConnectionLost(*timeout))
            }
            (Some(_), _) => self.machine.abort(),
        }
        self.waker.wake_by_ref();
    }

    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.waker.clone_from(cx.waker());
        Poll::Pending
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let start = out.filled().len();
        // The runtime's budget ends a flood of records without data.
        while out.filled().len() == start && out.remaining() > 0 && !self.machine.has_ended() {
            let Some(Connection { io, .. }) = &mut self.connection else { return self.wait(cx) };
            let mut limited = io.take((self.machine.expected() + MAX_COPY) as u64);
            match Pin::new(&mut limited).poll_read(cx, out) {
                Poll::Pending => return self.wait(cx),
                Poll::Ready(Ok(())) if out.filled().len() > start => {
                    let length = self.machine.receive(&mut out.filled_mut()[start..]);
                    out.set_filled(start + length.as_ref().map_or(0, |length| *length));
                    length?;
                    if std::mem::take(&mut self.is_full) {
                        cx.waker().wake_by_ref();
                    }
                }
                Poll::Ready(end) => {
                    let is_eof = end.err().is_none_or(|error| error.kind() == ErrorKind::UnexpectedEof);
                    self.was_closed =
                        is_eof && self.line.as_ref().is_some_and(|(line, _)| line.link().is_up());
                    out.set_filled(start);
                    self.disconnect();
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Writes as much of `data` as the connection takes. If `data` is empty, it flushes.
    fn poll_send(&mut self, cx: &mut Context<'_>, data: &[IoSlice<'_>]) -> Poll<Result<usize>> {
        if let Some(Connection { io, has_write_failed: has_failed @ false, .. }) = &mut self.connection {
            let sent = match self.machine.send(data, |slices| poll_write_joined(io, cx, slices)) {
                Poll::Ready(Ok(0)) => Pin::new(io).poll_flush(cx).map_ok(|()| 0),
                sent => sent,
            };
            match sent {
                Poll::Ready(Ok(0)) if data.iter().any(|slice| !slice.is_empty()) => self.is_full = true,
                Poll::Ready(Ok(_)) => return sent,
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::TimedOut => self.disconnect(),
                Poll::Ready(Err(_)) => {
                    *has_failed = true;
                    cx.waker().wake_by_ref();
                }
                Poll::Pending => {}
            }
        }
        if self.machine.has_ended() {
            // Nobody would read the data, so it is discarded. The next read reports the end.
            return Poll::Ready(Ok(data.iter().map(|slice| slice.len()).sum()));
        }
        self.wait(cx)
    }
}

/// Writes the slices at once, and joins them if `io` has no vectored writes. On a WebSocket or a relay, a header alone
/// would take a frame of its own.
fn poll_write_joined(io: &mut BoxIo, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<Result<usize>> {
    if slices.len() == 1 || io.is_write_vectored() {
        return Pin::new(io).poll_write_vectored(cx, slices);
    }
    Pin::new(io).poll_write(cx, &first_bytes(slices, MAX_COPY).collect::<Vec<_>>().concat())
}

impl AsyncRead for ResumableStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        self.0.lock().poll_read(cx, out)
    }
}

impl AsyncWrite for ResumableStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        self.0.lock().poll_send(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.0.lock().poll_send(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.0.lock().poll_send(cx, &[]).map_ok(drop)
    }

    /// Waits for the peer's end, since the last responses may still have to be replayed.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let state = &mut *self.0.lock();
        state.machine.finish();
        let _ = state.poll_send(cx, &[]);
        while !state.machine.has_ended() {
            ready!(state.poll_read(cx, &mut ReadBuf::new(&mut [0; 1024])))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for ResumableStream {
    /// Tries once to send the end. A peer that misses it takes the close for a broken connection.
    fn drop(&mut self) {
        let state = &mut *self.0.lock();
        let cx = &mut Context::from_waker(Waker::noop());
        state.machine.finish();
        state.machine.abort();
        // A blocked write may set a timer, which needs a runtime.
        if tokio::runtime::Handle::try_current().is_ok() {
            let _ = state.poll_send(cx, &[]);
            if let Some(mut connection) = state.connection.take() {
                let _ = Pin::new(&mut connection.io).poll_shutdown(cx);
            }
        }
    }
}
