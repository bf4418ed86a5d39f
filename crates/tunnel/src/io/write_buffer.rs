//! Joins the writes of one turn of a connection: what h2 writes while it is polled goes out in one write after it.
//!
//! ```text
//!  h2 ── HEADERS ──┐
//!     ── DATA ─────┼─► out ── at the end of JoinedStream::turn ─► one write
//!     ── HEADERS ──┘
//!     ── a piece larger than the room left ─► written at once, behind what is in `out`
//! ```
//! h2 itself joins small frames only: each DATA frame of more than 255 bytes is a write of its own, a system call
//! for every body. A body of some kilobytes is cheaper to copy than to write by itself.
//!
//! h2 reads nothing while a PING, a SETTINGS or an answer to either waits behind a frame that is half written. With transfers
//! both ways, each end could wait for the other to read. So what h2 writes before it has read all is kept in `out` if the
//! connection is full.
//!
//! A write that fails is told by the next read that brings nothing: the other end may have sent its last answers, closed,
//! and left them here to be read. h2 would end every stream at the first write that fails. A write that timed out is told
//! at once: that end has not closed, and may go on sending for ever.
//!
//! Every HTTP/2 connection runs on it: tunnels, links, and those of clients and to services.

use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Io;
use super::poll_budget::Turn;
use super::read_ahead::ReadAhead;
use crate::limits::MAX_OVERFLOW;

/// Bytes that are joined at most. A whole DATA frame of a large body is more: copying it would cost more than the
/// write it saves.
const MOST: usize = 16 << 10;
/// Slices of one write: what is joined, and a frame's header and payload.
const SLICES: usize = 4;

/// A byte stream whose writes within a [`BufferedIo::turn`] are joined. Clones are the same stream.
pub struct BufferedIo<I> {
    // One task uses it at a time: the lock is never waited for.
    state: Arc<Mutex<State<I>>>,
}

struct State<I> {
    io: I,
    ahead: ReadAhead,
    reading: Turn,
    /// Accepted and not written yet. Without room of its own while it is empty: idle tunnels are many.
    out: Vec<u8>,
    phase: Phase,
    /// Why writing failed. What is written from then on is dropped.
    failed: Option<Error>,
}

/// Where in its turn h2 is. It reads first, and then writes what streams have queued.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No turn is under way: writes go through.
    Outside,
    /// It has not read all yet: a write that waits would keep it from reading.
    Reading,
    /// It is woken when there is more to read, so writes may wait.
    Writing,
}

impl<I> Clone for BufferedIo<I> {
    fn clone(&self) -> Self {
        BufferedIo { state: self.state.clone() }
    }
}

impl<I: Io> BufferedIo<I> {
    /// Puts a joining stream on top of `io`. Outside of a turn it writes through.
    pub fn new(io: I) -> Self {
        let (ahead, reading) = (ReadAhead::default(), Turn::default());
        let state = State { io, ahead, reading, out: Vec::new(), phase: Phase::Outside, failed: None };
        BufferedIo { state: Arc::new(Mutex::new(state)) }
    }

    /// One turn: polls the connection on this stream, then writes what that has left. What the stream does not take
    /// now is written as soon as it does, by a later turn, for which the task is woken.
    pub fn turn<T>(&self, cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        self.state.lock().phase = Phase::Reading;
        // Without the lock: h2 writes to this same stream, through it.
        let polled = poll(cx);
        let state = &mut *self.state.lock();
        state.phase = Phase::Outside;
        if let Poll::Ready(Err(error)) = state.poll_out(cx) {
            state.fail(error, cx);
        }
        polled
    }
}

impl<I: Io> State<I> {
    fn fail(&mut self, error: Error, cx: &Context<'_>) {
        self.failed = Some(error);
        self.out = Vec::new();
        // Nothing else may wake the reader of a stream that is broken.
        cx.waker().wake_by_ref();
    }

    fn poll_out(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.failed.is_some() {
            return Poll::Ready(Ok(()));
        }
        // Each round writes at least a byte: `wrote` fails on none.
        while !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.out))?;
            self.wrote(written)?;
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn wrote(&mut self, bytes: usize) -> Result<()> {
        if bytes == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        if bytes < self.out.len() {
            self.out.drain(..bytes);
        } else {
            self.out = Vec::new();
        }
        Ok(())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, data: &[IoSlice<'_>]) -> Poll<Result<usize>> {
        let more: usize = data.iter().map(|slice| slice.len()).sum();
        if self.failed.is_some() {
            return Poll::Ready(Ok(more));
        }
        if self.phase == Phase::Outside || self.out.len() + more > MOST {
            let written = self.poll_through(cx, data, more);
            let may_overflow = self.phase == Phase::Reading && self.out.len() + more <= MAX_OVERFLOW;
            if written.is_ready() || !may_overflow {
                return written;
            }
        }
        if self.out.capacity() == 0 {
            self.out.reserve_exact(MOST);
        }
        data.iter().for_each(|slice| self.out.extend_from_slice(slice));
        Poll::Ready(Ok(more))
    }

    /// Writes `data`, which has `more` bytes, at once: behind what is in `out`.
    fn poll_through(
        &mut self,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
        more: usize,
    ) -> Poll<Result<usize>> {
        // Each round writes at least a byte of `out`, or is the last.
        loop {
            let before = self.out.len();
            let mut slices = [IoSlice::new(&[]); SLICES];
            let mut count = 0;
            let joined = (before > 0).then(|| IoSlice::new(&self.out));
            for (place, slice) in slices.iter_mut().zip(joined.into_iter().chain(data.iter().copied())) {
                *place = slice;
                count += 1;
            }
            let slices = slices.get(..count).unwrap_or_default();
            let written = match ready!(Pin::new(&mut self.io).poll_write_vectored(cx, slices)) {
                Ok(written) if before == 0 => return Poll::Ready(Ok(written)),
                Ok(written) => written,
                Err(error) => {
                    self.fail(error, cx);
                    return Poll::Ready(Ok(more));
                }
            };
            self.wrote(written)?;
            // Only what went out beyond `out` is of `data`; the caller offers the rest again.
            if written > before {
                return Poll::Ready(Ok(written - before));
            }
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        if let Some(error) = self.failed.take_if(|error| error.kind() == ErrorKind::TimedOut) {
            return Poll::Ready(Err(error));
        }
        let before = out.filled().len();
        let read = self.reading.poll_read(cx, out, |cx, out| self.ahead.poll_read(&mut self.io, cx, out));
        if read.is_pending() && self.phase == Phase::Reading {
            self.phase = Phase::Writing;
        }
        // What has arrived may not be known to the runtime yet: `Pending` is no end.
        let read = ready!(read);
        if read.is_ok() && out.filled().len() > before {
            return Poll::Ready(read);
        }
        Poll::Ready(self.failed.take().map_or(read, Err))
    }
}

impl<I: Io> AsyncRead for BufferedIo<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        self.state.lock().poll_read(cx, out)
    }
}

impl<I: Io> AsyncWrite for BufferedIo<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        self.state.lock().poll_write(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.state.lock().poll_write(cx, data)
    }

    /// True whatever the stream below does: h2 hands over a frame's header and payload together then.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let state = &mut *self.state.lock();
        // h2 flushes within its turn. Nothing would be joined then; the end of the turn flushes.
        if state.phase == Phase::Outside { state.poll_out(cx) } else { Poll::Ready(Ok(())) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let state = &mut *self.state.lock();
        ready!(state.poll_out(cx))?;
        Pin::new(&mut state.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Takes `room` bytes, then nothing; keeps what each write brought.
    #[derive(Default)]
    struct Wire {
        writes: Vec<Vec<u8>>,
        room: usize,
    }

    impl AsyncRead for Wire {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Wire {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
            self.poll_write_vectored(cx, &[IoSlice::new(data)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            data: &[IoSlice<'_>],
        ) -> Poll<Result<usize>> {
            let all: Vec<u8> = data.iter().flat_map(|slice| slice.iter().copied()).collect();
            let taken = all.len().min(self.room);
            if taken == 0 {
                return Poll::Pending;
            }
            self.room -= taken;
            self.writes.push(all[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn joined(room: usize) -> BufferedIo<Wire> {
        BufferedIo::new(Wire { writes: Vec::new(), room })
    }

    fn turn<T>(joined: &mut BufferedIo<Wire>, poll: impl FnOnce(&mut BufferedIo<Wire>) -> T) -> T {
        let same = joined.clone();
        same.turn(&mut Context::from_waker(Waker::noop()), |_| poll(joined))
    }

    fn write(joined: &mut BufferedIo<Wire>, head: &[u8], payload: &[u8]) -> Poll<Result<usize>> {
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(joined).poll_write_vectored(&mut cx, &[IoSlice::new(head), IoSlice::new(payload)])
    }

    fn flush(joined: &mut BufferedIo<Wire>) {
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(joined).poll_flush(&mut cx).is_ready());
    }

    fn writes(joined: &BufferedIo<Wire>) -> Vec<usize> {
        joined.state.lock().io.writes.iter().map(Vec::len).collect()
    }

    #[test]
    fn the_frames_of_a_turn_are_one_write() {
        let mut joined = joined(usize::MAX);
        turn(&mut joined, |joined| {
            for _ in 0..3 {
                assert!(matches!(write(joined, b"headdd", &[1; 500]), Poll::Ready(Ok(506))));
                flush(joined);
            }
            assert_eq!(writes(joined), [0; 0]);
        });
        assert_eq!(writes(&joined), [3 * 506]);
        assert_eq!(joined.state.lock().out.capacity(), 0, "an idle tunnel holds no room");
    }

    #[test]
    fn a_large_piece_goes_at_once_behind_what_came_before() {
        let mut joined = joined(usize::MAX);
        turn(&mut joined, |joined| {
            assert!(matches!(write(joined, b"small", b""), Poll::Ready(Ok(5))));
            assert!(matches!(write(joined, b"head", &[1; MOST]), Poll::Ready(Ok(n)) if n == MOST + 4));
            assert_eq!(writes(joined), [MOST + 9]);
        });
        assert_eq!(writes(&joined), [MOST + 9], "nothing is left");
    }

    #[test]
    fn a_stream_that_takes_little_gets_all_in_order_and_holds_the_writer_up() {
        let mut joined = joined(3);
        turn(&mut joined, |joined| {
            assert!(matches!(write(joined, b"small", b""), Poll::Ready(Ok(5))));
        });
        turn(&mut joined, |joined| {
            let mut cx = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut *joined).poll_read(&mut cx, &mut ReadBuf::new(&mut [0])).is_pending());
            assert!(write(joined, b"head", &[1; MOST]).is_pending(), "there is no room for it");
            joined.state.lock().io.room = 4;
            assert!(matches!(write(joined, b"head", &[1; MOST]), Poll::Ready(Ok(2))));
        });
        let all = joined.state.lock().io.writes.concat();
        assert_eq!(all, b"smallhe");
    }

    #[tokio::test]
    async fn what_came_before_the_other_end_closed_is_read_though_writing_fails() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let (near, mut far) = tokio::io::duplex(64);
        far.write_all(b"last answer").await.unwrap();
        drop(far);
        let mut joined = BufferedIo::new(near);
        joined.write_all(b"ping").await.unwrap();
        joined.flush().await.unwrap();
        let mut read = [0; 32];
        assert_eq!(joined.read(&mut read).await.unwrap(), 11);
        assert_eq!(joined.read(&mut read).await.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }

    #[test]
    fn outside_a_turn_each_flush_is_one() {
        let mut joined = joined(usize::MAX);
        assert!(write(&mut joined, b"preface", b"").is_ready());
        flush(&mut joined);
        assert_eq!(writes(&joined), [7]);
    }

    #[test]
    fn a_full_stream_keeps_nobody_from_reading_up_to_a_limit() {
        let mut joined = joined(0);
        let taken = turn(&mut joined, |joined| {
            (0..1_000).take_while(|_| write(joined, b"", &[1; MOST]).is_ready()).count()
        });
        assert_eq!(taken, MAX_OVERFLOW / MOST);
        joined.state.lock().io.room = usize::MAX;
        turn(&mut joined, |_| ());
        assert_eq!(writes(&joined), [taken * MOST]);
    }

    #[test]
    fn a_write_that_timed_out_ends_a_stream_that_is_still_open() {
        let (mut joined, mut cx) = (joined(0), Context::from_waker(Waker::noop()));
        joined.state.lock().fail(ErrorKind::TimedOut.into(), &cx);
        let read = Pin::new(&mut joined).poll_read(&mut cx, &mut ReadBuf::new(&mut [0]));
        assert!(matches!(read, Poll::Ready(Err(error)) if error.kind() == ErrorKind::TimedOut));
    }
}
