//! The poll budget that keeps one connection from monopolizing its thread.
//!
//! A peer that floods small frames is always readable. h2 reads until the socket is empty, and tokio preempts it only
//! after 128 reads, or about 100,000 frames, while every other task on the thread waits. Frames also differ in cost:
//! one that changes all stream windows takes time proportional to the number of streams.
//!
//! The budget also ends after a large frame, so that its stream forwards the data while it is still in the CPU cache.
//! Otherwise h2 would read a whole window first, and the sender would get no window update in the meantime.

use std::future::Future as _;
use std::io::Result;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::limits::MAX_FRAME;

/// The maximum time spent reading without yielding, which is enough for a few thousand small frames.
const MAX_TIME: Duration = Duration::from_micros(500);
/// The bytes after which the connection yields, which are half of the maximum frame size.
const MAX_BYTES: usize = MAX_FRAME as usize / 2;
/// The minimum read size when frames are slow to process, in bytes. It holds a few frames.
const MIN_READ: usize = 128;

/// Limits a connection's consecutive reads so that other tasks on its thread can run.
#[derive(Debug, Default)]
pub(crate) struct PollBudget {
    /// The current run of reads.
    reads: Option<Reads>,
    /// The maximum bytes per read. With `None`, only the caller's buffer limits them.
    max_read: Option<usize>,
}

/// The reads since the connection last returned `Pending`.
#[derive(Debug)]
struct Reads {
    began: Instant,
    /// The total bytes read.
    total: usize,
    /// The start time and size of the last read.
    last: (Instant, usize),
}

impl PollBudget {
    /// Calls `read`, or yields to the other tasks on the thread if the time or byte budget is spent.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
        read: impl FnOnce(&mut Context<'_>, &mut ReadBuf<'_>) -> Poll<Result<()>>,
    ) -> Poll<Result<()>> {
        let now = Instant::now();
        let (began, total) = match self.reads.take() {
            Some(Reads { began, total, last: (last, bytes) }) => {
                self.adapt(now - last, bytes);
                if now - began >= MAX_TIME || total >= MAX_BYTES {
                    // With `wake_by_ref` instead, the runtime would poll for I/O events only once in 61 wakeups.
                    ready!(pin!(yield_now()).poll(cx));
                }
                (began, total)
            }
            None => (now, 0),
        };

        let before = out.filled().len();
        match self.max_read.filter(|max_read| *max_read < out.remaining()) {
            Some(max_read) => {
                let mut part = ReadBuf::new(out.initialize_unfilled_to(max_read));
                ready!(read(cx, &mut part))?;
                let bytes = part.filled().len();
                out.advance(bytes);
            }
            None => ready!(read(cx, out))?,
        }
        let bytes = out.filled().len() - before;
        self.reads = Some(Reads { began, total: total + bytes, last: (now, bytes) });
        Poll::Ready(Ok(()))
    }

    /// Adjusts the read size, given that processing `bytes` took `elapsed`.
    fn adapt(&mut self, elapsed: Duration, bytes: usize) {
        if elapsed >= MAX_TIME {
            self.max_read = Some((bytes / 2).max(MIN_READ));
        } else if elapsed < MAX_TIME / 4 {
            // No buffer is larger than the maximum frame size.
            self.max_read =
                self.max_read.map(|max_read| max_read * 2).filter(|max_read| *max_read <= MAX_FRAME as usize);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::poll_fn;

    use tokio::time::advance;

    use super::*;

    const BUFFER_SIZE: usize = 8 << 10;

    /// Reads from a mock connection. Returns the byte count and whether the read yielded first.
    async fn read(budget: &mut PollBudget, has_bytes: bool) -> (usize, bool) {
        let mut polls = 0;
        let mut buffer = [0; BUFFER_SIZE];
        let mut out = ReadBuf::new(&mut buffer);
        poll_fn(|cx| {
            polls += 1;
            let polled = budget.poll_read(cx, &mut out, |_, out| {
                if !has_bytes {
                    return Poll::Pending;
                }
                out.advance(out.remaining());
                Poll::Ready(Ok(()))
            });
            if has_bytes { polled } else { Poll::Ready(Ok(())) }
        })
        .await
        .unwrap();
        (out.filled().len(), polls > 1)
    }

    #[tokio::test(start_paused = true)]
    async fn yields_when_the_time_budget_is_spent() {
        let mut budget = PollBudget::default();
        assert_eq!(read(&mut budget, true).await, (BUFFER_SIZE, false));
        for _ in 0..3 {
            for _ in 0..4 {
                advance(MAX_TIME / 5).await;
                assert_eq!(read(&mut budget, true).await, (BUFFER_SIZE, false));
            }
            advance(MAX_TIME / 5).await;
            assert_eq!(read(&mut budget, true).await, (BUFFER_SIZE, true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn yields_when_the_byte_budget_is_spent() {
        let mut budget = PollBudget::default();
        let reads = MAX_BYTES.div_ceil(BUFFER_SIZE);
        for n in 0..=2 * reads {
            assert_eq!(
                read(&mut budget, true).await,
                (BUFFER_SIZE, n == reads || n == 2 * reads),
                "read {n}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pending_read_resets_the_budget() {
        let mut budget = PollBudget::default();
        assert_eq!(read(&mut budget, true).await, (BUFFER_SIZE, false));
        assert_eq!(read(&mut budget, false).await, (0, false));
        advance(MAX_TIME * 2).await;
        assert_eq!(read(&mut budget, true).await, (BUFFER_SIZE, false));
    }

    /// Guards against bursts of window changes, a few hundred of which take half a second on a busy tunnel.
    #[tokio::test(start_paused = true)]
    async fn reads_shrink_while_processing_is_slow() {
        let mut budget = PollBudget::default();
        let mut bytes = Vec::new();
        for _ in 0..8 {
            bytes.push(read(&mut budget, true).await.0);
            advance(MAX_TIME).await;
        }
        assert_eq!(bytes, [BUFFER_SIZE, 4096, 2048, 1024, 512, 256, MIN_READ, MIN_READ]);
        for _ in 0..8 {
            bytes.push(read(&mut budget, true).await.0);
        }
        assert_eq!(bytes[8..], [MIN_READ, 256, 512, 1024, 2048, 4096, BUFFER_SIZE, BUFFER_SIZE]);
    }
}
