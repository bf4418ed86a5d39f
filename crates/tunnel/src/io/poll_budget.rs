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
const LONGEST: Duration = Duration::from_micros(500);
/// Bytes after which a turn ends: half of the largest frame.
const ENOUGH: usize = MAX_FRAME as usize / 2;
/// What is read at once where that much takes longer, bytes: a few frames.
const LEAST: usize = 128;

/// How a connection is read, so that others on its thread have their turns.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// The turn that is under way.
    reads: Option<Reads>,
    /// How many bytes are read at once. `None`: as many as there is room for.
    most: Option<usize>,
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

impl Turn {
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
                if now - began >= LONGEST || total >= ENOUGH {
                    // Not a wake-up of our own: the runtime would look for new bytes of others after 61 of those only.
                    ready!(pin!(yield_now()).poll(cx));
                }
                (began, total)
            }
            None => (now, 0),
        };
        let before = out.filled().len();
        match self.most.filter(|most| *most < out.remaining()) {
            Some(most) => {
                let mut part = ReadBuf::new(out.initialize_unfilled_to(most));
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
    fn adapt(&mut self, took: Duration, bytes: usize) {
        if took >= LONGEST {
            self.most = Some((bytes / 2).max(LEAST));
        } else if took < LONGEST / 4 {
            // No buffer has room for more than the largest frame.
            self.most = self.most.map(|most| most * 2).filter(|most| *most <= MAX_FRAME as usize);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::poll_fn;

    use tokio::time::advance;

    use super::*;

    const ROOM: usize = 8 << 10;

    /// Reads from a connection that has bytes, or none. Says how many, and whether there was a pause before them.
    async fn read(turn: &mut Turn, has_bytes: bool) -> (usize, bool) {
        let mut polls = 0;
        let mut room = [0; ROOM];
        let mut out = ReadBuf::new(&mut room);
        poll_fn(|cx| {
            polls += 1;
            let polled = turn.poll_read(cx, &mut out, |_, out| {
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
    async fn a_connection_that_always_has_bytes_pauses_now_and_then() {
        let mut turn = Turn::default();
        assert_eq!(read(&mut turn, true).await, (ROOM, false));
        for _ in 0..3 {
            for _ in 0..4 {
                advance(LONGEST / 5).await;
                assert_eq!(read(&mut turn, true).await, (ROOM, false));
            }
            advance(LONGEST / 5).await;
            assert_eq!(read(&mut turn, true).await, (ROOM, true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_has_read_much_pauses_however_quick_that_was() {
        let mut turn = Turn::default();
        let reads = ENOUGH.div_ceil(ROOM);
        for n in 0..=2 * reads {
            assert_eq!(read(&mut turn, true).await, (ROOM, n == reads || n == 2 * reads), "read {n}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_waited_for_bytes_does_not() {
        let mut turn = Turn::default();
        assert_eq!(read(&mut turn, true).await, (ROOM, false));
        assert_eq!(read(&mut turn, false).await, (0, false));
        advance(LONGEST * 2).await;
        assert_eq!(read(&mut turn, true).await, (ROOM, false));
    }

    /// A few hundred changes of all windows of a busy tunnel took half a second.
    #[tokio::test(start_paused = true)]
    async fn less_is_read_at_once_while_it_takes_long() {
        let mut turn = Turn::default();
        let mut bytes = Vec::new();
        for _ in 0..8 {
            bytes.push(read(&mut turn, true).await.0);
            advance(LONGEST).await;
        }
        assert_eq!(bytes, [ROOM, 4096, 2048, 1024, 512, 256, LEAST, LEAST]);
        for _ in 0..8 {
            bytes.push(read(&mut turn, true).await.0);
        }
        assert_eq!(bytes[8..], [LEAST, 256, 512, 1024, 2048, 4096, ROOM, ROOM]);
    }
}
