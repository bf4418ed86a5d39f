//! Adaptive DATA frame size: small on a slow link, large on a fast one.
//!
//! Streams are interleaved frame by frame, so a small response waits for a frame of every concurrent transfer, and a
//! maximum-size frame takes 200 ms at 20 Mbit/s. Fast links still need large frames, because each frame costs a write
//! at the next hop. A frame therefore carries about 2 ms of data at the tunnel's recent send rate.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{MAX_FRAME, SMALL_FRAME};

/// The lower bound of the frame size limit, in bytes. It takes 3 ms at 20 Mbit/s.
const MIN_FRAME: usize = 8 << 10;
/// The lower bound of a transfer's frame size, in bytes. Other streams wait for such a frame, which takes 16 ms at 1
/// Mbit/s.
const MIN_TRANSFER_FRAME: usize = 2 << 10;
/// The interval for measuring the send rate. With a shorter one, filling the socket buffers would look like a fast
/// link.
const INTERVAL: Duration = Duration::from_millis(32);
/// The frame size is the bytes sent in one interval divided by this.
const FRAMES_PER_INTERVAL: usize = 16;
/// The size of a memory page, in bytes.
const PAGE: usize = 4 << 10;
/// From this size on, a slow copy costs more than an extra frame. See [`unaligned`].
const LARGE: usize = 64 << 10;

/// The frame size of one tunnel, which follows its send rate.
#[derive(Debug)]
pub(crate) struct FrameSize(Mutex<SendRate>);

/// The bytes sent in the current and the previous interval.
#[derive(Debug)]
struct SendRate {
    began: Instant,
    current: usize,
    previous: usize,
}

impl FrameSize {
    pub(crate) fn adaptive() -> FrameSize {
        FrameSize(Mutex::new(SendRate { began: Instant::now(), current: 0, previous: 0 }))
    }

    /// Records bytes written to the connection.
    pub(crate) fn count_sent(&self, bytes: usize) {
        self.0.lock().count(bytes);
    }

    /// Returns a transfer's frame size, and how many bytes it may queue in h2.
    pub(crate) fn of_transfer(&self) -> (usize, usize) {
        let sent = self.0.lock().count(0);
        let frame_size = (sent / FRAMES_PER_INTERVAL).clamp(MIN_TRANSFER_FRAME, MAX_FRAME as usize);
        (frame_size, sent.max(MIN_FRAME))
    }

    /// Returns how many of the `pending` bytes fit in one frame.
    pub(crate) fn of(&self, pending: usize) -> usize {
        if pending <= MIN_FRAME {
            return pending;
        }
        let sent = self.0.lock().count(0);
        pending.min((sent / FRAMES_PER_INTERVAL).clamp(MIN_FRAME, MAX_FRAME as usize))
    }
}

/// Returns how many bytes of `data` to put in the next frame, if `size` would fit.
///
/// Large page-aligned data gets a small frame first. Otherwise Linux often copies it to offset 9 of a page, after
/// the frame header. AMD Zen 4 copies about 15 times slower when the destination's page offset is 1 to 15 bytes
/// above the source's. Large buffers are usually page-aligned, so this would cost a tenth of the throughput.
pub(crate) fn unaligned(data: &[u8], size: usize) -> usize {
    if data.as_ptr().addr().is_multiple_of(PAGE) && size >= LARGE { SMALL_FRAME } else { size }
}

impl SendRate {
    /// Adds `bytes` and returns the larger of the two intervals' totals, so frames grow during the first interval of a
    /// fast transfer.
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

    /// Returns the frame size after sending at the given rate for 100 ms.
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
        assert_eq!((size.of(1), size.of(20_000)), (1, 20_000), "capped at the pending bytes");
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
        assert_eq!(unaligned(page, LARGE), SMALL_FRAME);
        assert_eq!(unaligned(&page[SMALL_FRAME..], LARGE), LARGE);
        assert_eq!(unaligned(page, LARGE - 1), LARGE - 1);
    }
}
