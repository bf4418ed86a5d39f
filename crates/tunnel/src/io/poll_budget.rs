//! How long one connection may keep its thread.
//!
//! A peer that sends small frames without end always has bytes to read. h2 reads on until there are none, and tokio stops it
//! after 128 reads only: a hundred thousand frames later, for which everybody else on the thread would wait. Some frames
//! cost more than others: one that changes the windows of all streams takes as long as there are streams.
//!
//! A turn also ends after a large frame. Its stream then passes it on while it is in the processor's cache. h2 alone would read a
//! whole window first, and the sender would get none of that window back meanwhile.

use std::future::Future as _;
use std::io::Result;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::limits::MAX_FRAME;

/// Reads of one connection without a pause: some thousand small frames.
const MAX_TIME: Duration = Duration::from_micros(500);
/// Bytes after which a turn ends: half of the largest frame.
const MAX_BYTES: usize = MAX_FRAME as usize / 2;
/// What is read at once where that much takes longer, bytes: a few frames.
const MIN_READ: usize = 128;

/// How a connection is read, so that others on its thread have their turns.
#[derive(Debug, Default)]
pub(crate) struct PollBudget {
    /// The turn that is under way.
    reads: Option<Reads>,
    /// How many bytes are read at once. `None`: as many as there is room for.
    max_read: Option<usize>,
}

/// The reads since the connection last waited or paused.
#[derive(Debug)]
struct Reads {
    began: Instant,
    /// Bytes of all of them.
    total: usize,
    /// When the last one began, and its bytes.
    last: (Instant, usize),
}

impl PollBudget {
    /// Reads. A connection that has had its time or its bytes lets all others on the thread go first, and is woken after them.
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
                    // Not a wake-up of our own: the runtime would look for new bytes of others after 61 of those only.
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

    /// So many bytes took so long.
    fn adapt(&mut self, elapsed: Duration, bytes: usize) {
        if elapsed >= MAX_TIME {
            self.max_read = Some((bytes / 2).max(MIN_READ));
        } else if elapsed < MAX_TIME / 4 {
            // No buffer has room for more than the largest frame.
            self.max_read = self.max_read.map(|max_read| max_read * 2).filter(|max_read| *max_read <= MAX_FRAME as usize);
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

    /// Reads from a connection that has bytes, or none. Says how many, and whether there was a pause before them.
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
            assert_eq!(read(&mut budget, true).await, (BUFFER_SIZE, n == reads || n == 2 * reads), "read {n}");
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

    /// A few hundred changes of all windows of a busy tunnel took half a second.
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
