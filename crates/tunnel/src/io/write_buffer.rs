//! The write buffer below h2. Everything written during one poll of the connection (a turn) goes out in a single write.
//!
//! ```text
//!  h2 ── HEADERS ──┐
//!     ── DATA ─────┼─► out ── at the end of BufferedIo::turn ─► one write
//!     ── HEADERS ──┘
//!     ── a chunk that does not fit ─► written immediately, after the contents of `out`
//! ```
//! h2 only batches small frames. Each DATA frame over 255 bytes is a separate write, which means a system call per
//! body. Copying a body of a few kilobytes is cheaper.
//!
//! h2 stops reading while a PING, a SETTINGS or an acknowledgment is queued behind a partly written frame. With
//! transfers in both directions, the two ends could deadlock. So if the socket is full, writes made before h2 has
//! finished reading overflow into `out`.
//!
//! A write error is deferred until a read returns no data. The peer may have sent its final responses and closed, and
//! h2 would fail every stream on the first write error without reading them. A write timeout is reported immediately,
//! because that peer has not closed and could keep sending forever.
//!
//! All HTTP/2 connections use this layer: tunnels, peer links, clients and services.

use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Io;
use super::batch::Batch;
use super::poll_budget::PollBudget;
use super::read_ahead::ReadAhead;
use crate::limits::{MAX_OVERFLOW, SMALL_FRAME};

/// The maximum bytes to batch. A full DATA frame of a large body exceeds this, as copying it would cost more than the
/// write that it saves.
const MAX_BUFFERED: usize = 16 << 10;
/// The maximum bytes to batch for a client, whose frames have only 16 KiB. Three are copied, and go out with a fourth.
const MAX_BUFFERED_FOR_CLIENT: usize = 56 << 10;
/// The slices per vectored write, which hold the buffered bytes and a frame's header and payload.
const SLICES: usize = 4;

/// A byte stream that batches the writes made within a [`BufferedIo::turn`]. Clones share the stream.
pub struct BufferedIo<I> {
    // Only one task uses it at a time, so the lock is uncontended.
    state: Arc<Mutex<State<I>>>,
}

struct State<I> {
    io: I,
    ahead: ReadAhead,
    budget: PollBudget,
    /// The bytes accepted but not yet written.
    out: Batch,
    max_buffered: usize,
    phase: Phase,
    /// h2 was left with something to write in the last turn. Batching would then only lengthen the queue.
    was_blocked: bool,
    /// h2's last write is incomplete.
    is_blocked: bool,
    /// The deferred write error. Later writes are discarded.
    failed: Option<Error>,
}

/// h2's progress within a turn. It reads first, then writes what the streams have queued.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No turn is running, so writes pass through.
    Outside,
    /// h2 has not finished reading. A pending write would stop it from reading.
    Reading,
    /// h2 is registered for read readiness, so writes may return `Pending`.
    Writing,
}

impl<I> Clone for BufferedIo<I> {
    fn clone(&self) -> Self {
        BufferedIo { state: self.state.clone() }
    }
}

impl<I: Io> BufferedIo<I> {
    /// Wraps `io`. Writes outside a turn pass through.
    pub fn new(io: I) -> Self {
        let ahead = ReadAhead::default();
        let budget = PollBudget::default();
        let state = State {
            io,
            ahead,
            budget,
            out: Batch::default(),
            max_buffered: MAX_BUFFERED,
            phase: Phase::Outside,
            was_blocked: false,
            is_blocked: false,
            failed: None,
        };
        BufferedIo { state: Arc::new(Mutex::new(state)) }
    }

    /// Wraps `io` like [`BufferedIo::new`], but also batches the full DATA frames of a peer with the default frame
    /// size.
    pub fn for_client(io: I) -> Self {
        let buffered = BufferedIo::new(io);
        buffered.state.lock().max_buffered = MAX_BUFFERED_FOR_CLIENT;
        buffered
    }

    /// Calls `inspect` with the underlying stream, which it must not read or write.
    pub fn with_io<T>(&self, inspect: impl FnOnce(&mut I) -> T) -> T {
        inspect(&mut self.state.lock().io)
    }

    /// Returns whether the last turn wrote all that h2 had to send.
    pub(crate) fn is_flushed(&self) -> bool {
        self.state.lock().is_flushed()
    }

    /// Writes a frame between two turns, unless others are still waiting.
    pub(crate) fn send_if_idle(&self, cx: &mut Context<'_>, frame: &[u8]) {
        let state = &mut *self.state.lock();
        if state.is_flushed() {
            state.out.push(frame);
            if let Poll::Ready(Err(error)) = state.poll_out(cx) {
                state.fail(error, cx);
            }
        }
    }

    /// Runs one turn: calls `poll`, then flushes what it wrote. If the stream is full, the task is woken when it
    /// becomes writable, and a later turn writes the rest.
    pub fn turn<T>(&self, cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        self.state.lock().phase = Phase::Reading;
        // The lock must not be held here: h2 takes it to write to this stream.
        let polled = poll(cx);
        let state = &mut *self.state.lock();
        state.phase = Phase::Outside;
        state.was_blocked = state.is_blocked;
        if let Poll::Ready(Err(error)) = state.poll_out(cx) {
            state.fail(error, cx);
        }
        polled
    }
}

impl<I: Io> State<I> {
    fn is_flushed(&self) -> bool {
        !self.is_blocked && self.out.is_empty() && self.failed.is_none()
    }

    /// Defers a write error until a read returns no data.
    fn fail(&mut self, error: Error, cx: &Context<'_>) {
        self.failed = Some(error);
        self.out = Batch::default();
        // Nothing else is guaranteed to wake the reader of a broken stream.
        cx.waker().wake_by_ref();
    }

    /// Writes and flushes the contents of `out`.
    fn poll_out(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.failed.is_some() {
            return Poll::Ready(Ok(()));
        }
        // The loop terminates, because `wrote` fails on a zero-length write.
        while !self.out.is_empty() {
            let Poll::Ready(written) = Pin::new(&mut self.io).poll_write(cx, self.out.bytes())? else {
                self.out.shrink();
                return Poll::Pending;
            };
            self.wrote(written)?;
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn wrote(&mut self, bytes: usize) -> Result<()> {
        if bytes == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        self.out.consume(bytes);
        Ok(())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, data: &[IoSlice<'_>]) -> Poll<Result<usize>> {
        let len: usize = data.iter().map(|slice| slice.len()).sum();
        let written = self.poll_batch(cx, data, len);
        self.is_blocked = !matches!(written, Poll::Ready(Ok(bytes)) if bytes == len);
        written
    }

    /// Adds `data`, whose total length is `len`, to `out` if it fits, and otherwise writes it at once.
    fn poll_batch(&mut self, cx: &mut Context<'_>, data: &[IoSlice<'_>], len: usize) -> Poll<Result<usize>> {
        if self.failed.is_some() {
            return Poll::Ready(Ok(len));
        }
        let max = if self.was_blocked { SMALL_FRAME } else { self.max_buffered };
        if self.phase == Phase::Outside || self.out.len() + len > max {
            let written = self.poll_through(cx, data, len);
            let may_overflow = self.phase == Phase::Reading && self.out.len() + len <= MAX_OVERFLOW;
            if written.is_ready() || !may_overflow {
                return written;
            }
        }
        for slice in data {
            self.out.push(slice);
        }
        Poll::Ready(Ok(len))
    }

    /// Writes the contents of `out` and then `data`, whose total length is `len`, without buffering.
    fn poll_through(
        &mut self,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
        len: usize,
    ) -> Poll<Result<usize>> {
        // Each iteration either writes at least one byte of `out` or returns.
        loop {
            let before = self.out.len();
            let mut slices = [IoSlice::new(&[]); SLICES];
            let mut count = 0;
            let buffered = (before > 0).then(|| IoSlice::new(self.out.bytes()));
            for (slot, slice) in slices.iter_mut().zip(buffered.into_iter().chain(data.iter().copied())) {
                *slot = slice;
                count += 1;
            }
            let slices = slices.get(..count).unwrap_or_default();
            let written = match ready!(Pin::new(&mut self.io).poll_write_vectored(cx, slices)) {
                Ok(written) if before == 0 => return Poll::Ready(Ok(written)),
                Ok(written) => written,
                Err(error) => {
                    self.fail(error, cx);
                    return Poll::Ready(Ok(len));
                }
            };
            self.wrote(written)?;
            // Only bytes beyond `out` belong to `data`. The caller retries the rest.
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
        let read = self.budget.poll_read(cx, out, |cx, out| self.ahead.poll_read(&mut self.io, cx, out));
        if read.is_pending() && self.phase == Phase::Reading {
            self.phase = Phase::Writing;
        }
        // `Pending` is not EOF: the runtime may not have seen data that has already arrived.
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

    /// Returns true, so that h2 passes a frame's header and payload in one call.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let state = &mut *self.state.lock();
        // Flushing within a turn would defeat batching. The end of the turn flushes.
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

    /// Accepts `space` bytes and then blocks. Records each write.
    #[derive(Default)]
    struct MockIo {
        writes: Vec<Vec<u8>>,
        space: usize,
    }

    impl AsyncRead for MockIo {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for MockIo {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
            self.poll_write_vectored(cx, &[IoSlice::new(data)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            data: &[IoSlice<'_>],
        ) -> Poll<Result<usize>> {
            let all: Vec<u8> = data.iter().flat_map(|slice| slice.iter().copied()).collect();
            let taken = all.len().min(self.space);
            if taken == 0 {
                return Poll::Pending;
            }
            self.space -= taken;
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

    fn buffered(space: usize) -> BufferedIo<MockIo> {
        BufferedIo::new(MockIo { writes: Vec::new(), space })
    }

    fn turn<T>(buffered: &mut BufferedIo<MockIo>, poll: impl FnOnce(&mut BufferedIo<MockIo>) -> T) -> T {
        let same = buffered.clone();
        same.turn(&mut Context::from_waker(Waker::noop()), |_| poll(buffered))
    }

    fn write(buffered: &mut BufferedIo<MockIo>, head: &[u8], payload: &[u8]) -> Poll<Result<usize>> {
        let mut cx = Context::from_waker(Waker::noop());
        Pin::new(buffered).poll_write_vectored(&mut cx, &[IoSlice::new(head), IoSlice::new(payload)])
    }

    fn flush(buffered: &mut BufferedIo<MockIo>) {
        let mut cx = Context::from_waker(Waker::noop());
        assert!(Pin::new(buffered).poll_flush(&mut cx).is_ready());
    }

    fn writes(buffered: &BufferedIo<MockIo>) -> Vec<usize> {
        buffered.state.lock().io.writes.iter().map(Vec::len).collect()
    }

    #[test]
    fn the_frames_of_a_turn_are_one_write() {
        let mut buffered = buffered(usize::MAX);
        turn(&mut buffered, |buffered| {
            for _ in 0..3 {
                assert!(matches!(write(buffered, b"headdd", &[1; 500]), Poll::Ready(Ok(506))));
                flush(buffered);
            }
            assert_eq!(writes(buffered), [0; 0]);
        });
        assert_eq!(writes(&buffered), [3 * 506]);
        assert_eq!(buffered.state.lock().out.capacity(), 0, "an idle tunnel holds no buffer");
    }

    #[test]
    fn a_large_chunk_is_written_immediately_after_buffered_data() {
        let mut buffered = buffered(usize::MAX);
        turn(&mut buffered, |buffered| {
            assert!(matches!(write(buffered, b"small", b""), Poll::Ready(Ok(5))));
            assert!(
                matches!(write(buffered, b"head", &[1; MAX_BUFFERED]), Poll::Ready(Ok(n)) if n == MAX_BUFFERED + 4)
            );
            assert_eq!(writes(buffered), [MAX_BUFFERED + 9]);
        });
        assert_eq!(writes(&buffered), [MAX_BUFFERED + 9], "nothing is left");
    }

    #[test]
    fn partial_writes_keep_order_and_apply_backpressure() {
        let mut buffered = buffered(3);
        turn(&mut buffered, |buffered| {
            assert!(matches!(write(buffered, b"small", b""), Poll::Ready(Ok(5))));
        });
        turn(&mut buffered, |buffered| {
            let mut cx = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut *buffered).poll_read(&mut cx, &mut ReadBuf::new(&mut [0])).is_pending());
            assert!(write(buffered, b"head", &[1; MAX_BUFFERED]).is_pending(), "the stream is full");
            buffered.state.lock().io.space = 4;
            assert!(matches!(write(buffered, b"head", &[1; MAX_BUFFERED]), Poll::Ready(Ok(2))));
        });
        let all = buffered.state.lock().io.writes.concat();
        assert_eq!(all, b"smallhe");
    }

    #[tokio::test]
    async fn received_data_is_readable_after_a_write_error() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let (near, mut far) = tokio::io::duplex(64);
        far.write_all(b"last answer").await.unwrap();
        drop(far);
        let mut buffered = BufferedIo::new(near);
        buffered.write_all(b"ping").await.unwrap();
        buffered.flush().await.unwrap();
        let mut read = [0; 32];
        assert_eq!(buffered.read(&mut read).await.unwrap(), 11);
        assert_eq!(buffered.read(&mut read).await.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }

    #[test]
    fn writes_outside_a_turn_are_not_buffered() {
        let mut buffered = buffered(usize::MAX);
        assert!(write(&mut buffered, b"preface", b"").is_ready());
        flush(&mut buffered);
        assert_eq!(writes(&buffered), [7]);
    }

    #[test]
    fn writes_overflow_up_to_a_limit_while_h2_is_reading() {
        let mut buffered = buffered(0);
        let taken = turn(&mut buffered, |buffered| {
            (0..1_000).take_while(|_| write(buffered, b"", &[1; MAX_BUFFERED]).is_ready()).count()
        });
        assert_eq!(taken, MAX_OVERFLOW / MAX_BUFFERED);
        buffered.state.lock().io.space = usize::MAX;
        turn(&mut buffered, |_| ());
        assert_eq!(writes(&buffered), [taken * MAX_BUFFERED]);
    }

    #[test]
    fn a_write_that_timed_out_ends_a_stream_that_is_still_open() {
        let mut buffered = buffered(0);
        let mut cx = Context::from_waker(Waker::noop());
        buffered.state.lock().fail(ErrorKind::TimedOut.into(), &cx);
        let read = Pin::new(&mut buffered).poll_read(&mut cx, &mut ReadBuf::new(&mut [0]));
        assert!(matches!(read, Poll::Ready(Err(error)) if error.kind() == ErrorKind::TimedOut));
    }

    #[test]
    fn four_full_frames_for_a_client_share_a_write() {
        let mut buffered = BufferedIo::for_client(MockIo { writes: Vec::new(), space: usize::MAX });
        turn(&mut buffered, |buffered| (0..5).all(|_| write(buffered, &[0; 9], &[1; 16_384]).is_ready()));
        assert_eq!(writes(&buffered), [4 * 16_393, 16_393]);
    }
}
