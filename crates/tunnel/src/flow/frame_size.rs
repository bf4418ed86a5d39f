//! How large the DATA frames are that a tunnel sends: small on a slow line, large on a fast one.
//!
//! Streams take turns frame by frame, so a small answer waits for frames of every transfer beside it. The largest frame
//! takes 200 ms on a line of 20 Mbit/s. But each frame costs a write at the next hop, and fast lines need large ones. So a
//! frame has as many bytes as the tunnel has lately sent in 2 ms.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{MAX_FRAME, SMALL_FRAME};

/// A frame may always have so many bytes. They take 3 ms at 20 Mbit/s.
const MIN_FRAME: usize = 8 << 10;
/// What is sent is counted over this time. Over a shorter one, buffers that fill at once would look like a fast line.
const INTERVAL: Duration = Duration::from_millis(32);
/// The bytes of a lap make so many frames.
const FRAMES_PER_INTERVAL: usize = 16;
/// Bytes of a page of memory.
const PAGE: usize = 4 << 10;
/// From so many bytes on, a slow copy costs more than one more frame: see [`FrameSize::next`].
const LARGE: usize = 64 << 10;

/// The size of one tunnel's frames. It follows the rate at which the tunnel sends.
#[derive(Debug, Clone)]
pub struct FrameSize(Option<Arc<Mutex<SendRate>>>);

/// Bytes sent in the lap that runs, and in the one before it.
#[derive(Debug)]
struct SendRate {
    began: Instant,
    current: usize,
    previous: usize,
}

impl FrameSize {
    /// As large as the other end takes: for single messages, and for connections that are no tunnels.
    pub const ANY: FrameSize = FrameSize(None);

    pub(crate) fn adaptive() -> FrameSize {
        FrameSize(Some(Arc::new(Mutex::new(SendRate { began: Instant::now(), current: 0, previous: 0 }))))
    }

    /// The connection has taken so many bytes.
    pub(crate) fn count_sent(&self, bytes: usize) {
        if let Some(rate) = &self.0 {
            rate.lock().count(bytes);
        }
    }

    /// How many bytes of `data` go into its next frame.
    ///
    /// Large data that starts at a page boundary gets a small frame first. Otherwise Linux often copies it to offset 9 of a
    /// page, behind the frame's header. AMD's Zen 4 copies some 15 times slower if the destination's offset in its page is 1
    /// to 15 bytes more than the source's. Large buffers do start at a page boundary: transfers lost a tenth of their rate.
    pub(crate) fn next(&self, data: &[u8]) -> usize {
        let size = self.of(data.len());
        let aligned = data.as_ptr().addr().is_multiple_of(PAGE);
        if aligned && size >= LARGE { SMALL_FRAME } else { size }
    }

    /// How many of the bytes that wait may go into one frame.
    fn of(&self, pending: usize) -> usize {
        let Some(rate) = self.0.as_ref().filter(|_| pending > MIN_FRAME) else { return pending };
        let sent = rate.lock().count(0);
        pending.min((sent / FRAMES_PER_INTERVAL).clamp(MIN_FRAME, MAX_FRAME as usize))
    }
}

impl SendRate {
    /// Adds bytes, and returns those of the fuller lap. So frames grow within the first lap of a fast transfer.
    fn count(&mut self, bytes: usize) -> usize {
        let now = Instant::now();
        let age = now - self.began;
        if age >= INTERVAL {
            let previous = if age < 2 * INTERVAL { self.current } else { 0 };
            *self = SendRate { began: now, current: 0, previous };
        }
        self.current = self.current.saturating_add(bytes);
        self.current.max(self.previous)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const BACKLOG: usize = 1 << 20;

    /// The size of frames after 100 ms at that rate.
    async fn at(size: &FrameSize, mbit_per_second: usize) -> usize {
        for _ in 0..100 {
            size.count_sent(mbit_per_second * 125);
            advance(Duration::from_millis(1)).await;
        }
        size.of(BACKLOG)
    }

    #[tokio::test(start_paused = true)]
    async fn frames_follow_the_rate_up_and_down() {
        let size = FrameSize::adaptive();
        assert_eq!(at(&size, 20).await, MIN_FRAME);
        assert_eq!(at(&size, 2_500).await, MAX_FRAME as usize);
        assert_eq!(at(&size, 200).await, 50_000, "the bytes of 2 ms");
        assert_eq!((size.of(1), size.of(20_000)), (1, 20_000), "no more than waits");
    }

    #[tokio::test(start_paused = true)]
    async fn frames_grow_within_an_interval_and_reset_after_a_pause() {
        let size = FrameSize::adaptive();
        size.count_sent(8 << 20);
        assert_eq!(size.of(BACKLOG), MAX_FRAME as usize);
        advance(2 * INTERVAL).await;
        assert_eq!(size.of(BACKLOG), MIN_FRAME);
    }

    #[test]
    fn no_large_frame_starts_at_a_page_boundary() {
        let memory = vec![0; LARGE + 2 * PAGE];
        let page = &memory[memory.as_ptr().align_offset(PAGE)..];
        assert_eq!(FrameSize::ANY.next(&page[..LARGE]), SMALL_FRAME);
        assert_eq!(FrameSize::ANY.next(&page[SMALL_FRAME..][..LARGE]), LARGE);
        assert_eq!(FrameSize::ANY.next(&page[..LARGE - 1]), LARGE - 1);
    }
}
