//! How large a stream's window has to be on this connection: measured, like TCP's own, by round trip.
//!
//! One stream moves at most a window a round trip. A PING goes out when about half a window has
//! arrived; what else arrives until its answer is what the connection carries in a round trip. If that
//! is close to the window, the window may be what holds the stream back, so it becomes twice as large:
//!
//! ```text
//!  bytes ≥ 2/3 window, and faster than before ──► window × 2, at most `max`; measured again at once
//!  else                                       ──► as it is; measured again after 100 ms, 200 ms, … 10 s
//! ```
//! A slow line brings a whole window in each round trip, however large it is: the answer waits behind it. More would only
//! make a longer queue, in which everybody's bytes wait. So the last doubling must have made a stream faster.
//! hyper does much the same for its connections. A link of 100 ms gets from 256 KiB to 8 MiB in less than a second.
//!
//! Within a data centre, a round trip says little: the window waits for threads, not for the line. So a window that is used
//! up within [`FAST_WINDOW_TIME`] doubles, too, up to [`MAX_FAST_WINDOW`]. A queue of that length holds nobody up.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::MAX_FRAME;

/// First rest after a measurement that changed nothing. Each costs one small frame each way, so rests double.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// Longest rest.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A window has to last for so long. On a busy machine, the thread at each end waits some 2 ms for its core.
const FAST_WINDOW_TIME: Duration = Duration::from_millis(4);
/// Largest window for that reason, bytes: a client that stops reading holds all of it. It is a whole number of the largest
/// frames. Otherwise the end of each window would cut a frame in two, at the cost of one more write at each hop.
const MAX_FAST_WINDOW: u32 = 8 * MAX_FRAME;
/// The pace is taken over so many windows: a single one may come at once on any line.
const WINDOWS_PER_INTERVAL: u32 = 8;

/// The window as measured so far, and when to measure again.
#[derive(Debug)]
pub(crate) struct BdpEstimator {
    window: u32,
    max: u32,
    /// What a stream could have when the window last grew, bytes a second.
    rate: u64,
    /// Bytes received when the last measurement ended.
    seen: u64,
    backoff: Duration,
    next_sample_at: Instant,
    /// When the pace was last taken, and the bytes received by then.
    interval: (Instant, u64),
}

impl BdpEstimator {
    /// Begins with `window` and never goes beyond `max`.
    pub(crate) fn new(window: u32, max: u32, now: Instant) -> Self {
        BdpEstimator { window: window.min(max), max, rate: 0, seen: 0, backoff: INITIAL_BACKOFF, next_sample_at: now, interval: (now, 0) }
    }

    /// The window a stream needs, as far as known.
    pub(crate) fn window(&self) -> u32 {
        self.window
    }

    /// Has enough arrived for a measurement to tell something?
    pub(crate) fn is_due(&self, received: u64, now: Instant) -> bool {
        self.window < self.max
            && received.saturating_sub(self.seen) >= u64::from(self.window / 2)
            && now >= self.next_sample_at
    }

    /// Takes the pace, if enough has arrived for that. `received`: bytes in all.
    pub(crate) fn grow_if_fast(&mut self, received: u64, now: Instant) {
        let (began, before) = self.interval;
        let limit = self.max.min(MAX_FAST_WINDOW);
        if self.window >= limit || received - before < u64::from(self.window * WINDOWS_PER_INTERVAL) {
            return;
        }
        if now - began < FAST_WINDOW_TIME * WINDOWS_PER_INTERVAL {
            self.window = limit.min(self.window * 2);
        }
        self.interval = (now, received);
    }

    /// A PING was answered after `took`, and `bytes` came meanwhile; `received` in all.
    pub(crate) fn record(&mut self, bytes: u64, rtt: Duration, received: u64, now: Instant) {
        self.seen = received;
        // Several streams bring more, but none more than a window.
        let bytes = bytes.min(self.window.into());
        let rate = bytes * 1_000_000 / (rtt.as_micros() as u64).max(1);
        // While the window is the limit, twice as much makes a stream twice as fast. Half of that is no accident.
        if bytes >= u64::from(self.window) / 3 * 2 && rate >= self.rate / 2 * 3 {
            self.window = self.window.saturating_mul(2).min(self.max);
            self.rate = rate;
            self.backoff = INITIAL_BACKOFF;
        } else {
            self.next_sample_at = now + self.backoff;
            self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    #[test]
    fn the_window_grows_only_while_it_may_be_the_limit() {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, 8 << 20, start);
        assert!(!bdp.is_due(100 * KIB, start) && bdp.is_due(128 * KIB, start));
        bdp.record(250 * KIB, ROUND_TRIP, 250 * KIB, start);
        assert_eq!(bdp.window(), 512 << 10);
        // Much less than a window in a round trip: something else is the limit. It rests, longer each time.
        bdp.record(300 * KIB, ROUND_TRIP, 600 * KIB, start);
        assert_eq!(bdp.window(), 512 << 10);
        assert!(!bdp.is_due(10_000 * KIB, start + INITIAL_BACKOFF / 2) && bdp.is_due(10_000 * KIB, start + INITIAL_BACKOFF));
        bdp.record(0, ROUND_TRIP, 10_000 * KIB, start);
        assert!(!bdp.is_due(20_000 * KIB, start + INITIAL_BACKOFF) && bdp.is_due(20_000 * KIB, start + INITIAL_BACKOFF * 2));
    }

    #[test]
    fn window_stops_growing_on_a_slow_link() {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, 8 << 20, start);
        for _ in 0..100 {
            // 64 KiB/s, and all of the window of each of three streams is in front of the answer.
            let window = u64::from(bdp.window());
            bdp.record(3 * window, Duration::from_secs(3 * window / (64 * KIB)), 0, start);
        }
        assert_eq!(bdp.window(), 512 << 10);
    }

    #[test]
    fn sampling_stops_at_the_max_window() {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, 400 << 10, start);
        bdp.record(u64::MAX, ROUND_TRIP, 1, start);
        assert_eq!(bdp.window(), 400 << 10);
        assert!(!bdp.is_due(u64::MAX, start));
        assert_eq!(BdpEstimator::new(256 << 10, 64 << 10, start).window(), 64 << 10);
    }

    /// The window after 64 MiB, of which each 64 KiB took so long.
    fn window_at_rate(max: u32, each: Duration) -> u32 {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, max, start);
        (1..=1024).for_each(|n| bdp.grow_if_fast(u64::from(n) * 64 * KIB, start + each * n));
        bdp.window()
    }

    /// Node and agent in one data centre waited for each other half of the time.
    #[test]
    fn a_window_that_is_used_up_quickly_grows_without_a_ping() {
        assert_eq!(window_at_rate(8 << 20, Duration::from_micros(50)), MAX_FAST_WINDOW);
        assert_eq!(window_at_rate(400 << 10, Duration::from_micros(50)), 400 << 10);
        assert_eq!(window_at_rate(8 << 20, Duration::from_millis(5)), 256 << 10, "100 Mbit/s");
    }
}
