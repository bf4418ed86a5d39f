//! Lingering close (RFC 9112, section 9.6). Closing a socket with unread data sends a reset, which can make the client
//! discard the response, so the connection is drained briefly first.
//!
//! An HTTP/2 client sends flow-control credit while it reads a response, which a closed socket answers with a reset too. Its
//! connection therefore stays open until the kernel has sent everything and the client has fallen silent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::time::Instant;

use super::deadline::poll_until;
use super::{Conn, Linger};
use crate::limiter::ConnState;
use crate::socket::has_unsent;
use crate::tls::Io;

/// How long the client has to stop sending and close, after the last byte was sent to it.
const LINGER: Duration = Duration::from_secs(2);
/// How long an HTTP/2 client can prolong the wait by sending.
const MAX_HTTP2_LINGER: Duration = Duration::from_secs(30);
/// How often a closing HTTP/2 connection checks whether the kernel has sent everything.
const UNSENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of bytes to drain, which covers what was in flight when the client read the response.
const LINGER_BYTES: usize = 1 << 20;

impl Conn {
    /// Skips the lingering close of an HTTP/2 connection whose client seems to have all of its responses. Returns true
    /// in that case, and dropping the connection then closes it at once.
    pub fn release_if_unused(&mut self) -> bool {
        let Some(http2) = &self.http2 else { return false };
        // A lingering close that has begun already tracks the client's input, and ends by itself.
        if !matches!(self.linger, Linger::Open) {
            return false;
        }

        let (state, since) = self.permit.state();
        let quiet_since = http2.idle_input_at().map_or(since, |at| at.max(since));
        if state != ConnState::Idle || quiet_since.elapsed() < LINGER || has_unsent(self.io.tcp()) {
            return false;
        }

        self.linger = Linger::Done;
        true
    }

    /// Whether an HTTP/2 client may still be reading complete responses, and has caused no timeout or flood.
    fn has_finished_http2(&self) -> bool {
        self.http2.is_some() && !self.read_ended && self.permit.state().0 == ConnState::Idle
    }

    /// Shuts down the write side and starts to discard input. The client can prolong that phase up to `max`.
    fn poll_start_lingering(&mut self, cx: &mut Context<'_>, max: Duration) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.io).poll_shutdown(cx))?;
        let now = Instant::now();
        self.linger = Linger::Closing { left: LINGER_BYTES, until: now + LINGER, limit: now + max };
        Poll::Ready(Ok(()))
    }

    /// Drives the lingering close through the states of [`Linger`].
    pub(super) fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.mark_clean_end();
        if matches!(self.linger, Linger::Open) && self.has_finished_http2() {
            self.linger = Linger::Sending;
        }

        loop {
            match &mut self.linger {
                Linger::Open => ready!(self.poll_start_lingering(cx, LINGER))?,
                Linger::Sending => {
                    ready!(Pin::new(&mut self.io).poll_flush(cx))?;
                    if has_unsent(self.io.tcp()) {
                        // The caller applies the write timeout.
                        ready!(poll_until(&mut self.read_timer, Instant::now() + UNSENT_CHECK_INTERVAL, cx));
                    } else {
                        ready!(self.poll_start_lingering(cx, MAX_HTTP2_LINGER))?;
                    }
                }
                Linger::Closing { left, until, limit } => {
                    if poll_until(&mut self.read_timer, *until, cx).is_ready() {
                        self.linger = Linger::Done;
                        continue;
                    }
                    let mut discard = [0; 4096];
                    let mut discard = ReadBuf::new(&mut discard);
                    // Read below TLS: the bytes are discarded, so invalid records do not matter.
                    let read = match &mut self.io {
                        Io::Plain(io) => Pin::new(io).poll_read(cx, &mut discard),
                        Io::Tls(io) => Pin::new(io.transport_mut()).poll_read(cx, &mut discard),
                    };
                    let n = discard.filled().len();
                    // Every iteration reduces `left`, so the loop ends whatever the client sends.
                    if ready!(read).is_err() || n == 0 || n >= *left {
                        self.linger = Linger::Done;
                        continue;
                    }
                    *left -= n;
                    *until = (Instant::now() + LINGER).min(*limit);
                }
                Linger::Done => return Poll::Ready(Ok(())),
            }
        }
    }
}
