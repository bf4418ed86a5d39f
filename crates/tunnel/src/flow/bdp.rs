//! Stream window sizing from the connection's bandwidth-delay product (BDP).
//!
//! A stream transfers at most one window per round trip. A PING is sent once about half a window has arrived, and the
//! bytes received until its acknowledgment are a sample of the BDP. If the sample is close to the window, the window
//! may be the bottleneck and is doubled:
//!
//! ```text
//!  bytes ≥ 2/3 window, and faster than before ──► window × 2, up to `max`; sample again immediately
//!  otherwise                                  ──► unchanged; sample again after 100 ms, 200 ms, … 10 s
//! ```
//! On a slow link every sample is a full window, whatever its size, because the acknowledgment queues behind the data.
//! A larger window would only add queueing delay for all streams, so the window keeps growing only if the last doubling
//! raised throughput. hyper uses a similar algorithm. A 100 ms link grows from 256 KiB to 8 MiB in under a second.
//!
//! Within a data center, thread scheduling dominates and the round-trip time means little. A window that is consumed
//! within [`FAST_WINDOW_TIME`] therefore also doubles, up to [`MAX_FAST_WINDOW`]. Such a queue adds negligible delay.

use std::time::Duration;

use piko_units::Backoff;
use tokio::time::Instant;

use crate::limits::MAX_FRAME;

/// The initial delay after a sample that changed nothing. Each sample costs a small frame each way, so the delay
/// doubles.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum delay between samples.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A window should last at least this long. On a busy machine, the thread at each end waits about 2 ms for a core.
const FAST_WINDOW_TIME: Duration = Duration::from_millis(4);
/// The limit on growth by [`FAST_WINDOW_TIME`], in bytes, since a client that stops reading pins a full window. It is a
/// multiple of the maximum frame size; otherwise each window would end in a split frame, costing an extra write per
/// hop.
const MAX_FAST_WINDOW: u32 = 8 * MAX_FRAME;
/// Throughput is measured over this many windows, since a single window can arrive in one burst on any link.
const WINDOWS_PER_INTERVAL: u32 = 8;

/// The current window estimate and the sampling schedule.
#[derive(Debug)]
pub(crate) struct BdpEstimator {
    window: u32,
    max: u32,
    /// The throughput of one stream when the window last grew, in bytes per second.
    rate: u64,
    /// The total bytes received at the end of the last sample.
    seen: u64,
    backoff: Backoff,
    next_sample_at: Instant,
    /// The start of the current throughput interval, and the total bytes received by then.
    interval: (Instant, u64),
}

impl BdpEstimator {
    /// Starts at `window` and never exceeds `max`.
    pub(crate) fn new(window: u32, max: u32, now: Instant) -> Self {
        BdpEstimator {
            window: window.min(max),
            max,
            rate: 0,
            seen: 0,
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            next_sample_at: now,
            interval: (now, 0),
        }
    }

    /// Returns the estimated window that a stream needs.
    pub(crate) fn window(&self) -> u32 {
        self.window
    }

    /// Returns whether to take a new sample, which is when the backoff has passed and enough data has arrived.
    pub(crate) fn is_due(&self, received: u64, now: Instant) -> bool {
        self.window < self.max
            && received.saturating_sub(self.seen) >= u64::from(self.window / 2)
            && now >= self.next_sample_at
    }

    /// Doubles the window if the last few windows were consumed quickly. `received` is the total byte count.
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

    /// Doubles the window if a sample has used a third of it without any queueing, and returns whether it did. A paced
    /// sender that was limited by the window speeds up too slowly for [`BdpEstimator::record`].
    pub(crate) fn grow_if_unqueued(&mut self, bytes: u64, rtt: Duration, min_rtt: Duration) -> bool {
        let is_limited =
            bytes >= u64::from(self.window) / 3 && rtt < min_rtt + min_rtt / 4 && rtt > FAST_WINDOW_TIME;
        if is_limited {
            self.window = self.window.saturating_mul(2).min(self.max);
            self.backoff.reset();
        }
        is_limited
    }

    /// Records a sample: `bytes` arrived during a PING round trip of `rtt`. `received` is the total byte count.
    pub(crate) fn record(&mut self, bytes: u64, rtt: Duration, received: u64, now: Instant) {
        self.seen = received;
        // Several streams may deliver more together, but each is limited to one window.
        let bytes = bytes.min(self.window.into());
        let rate = bytes * 1_000_000 / (rtt.as_micros() as u64).max(1);
        // If the window is the bottleneck, doubling it doubles throughput. Require half that gain, to rule out noise.
        if bytes >= u64::from(self.window) / 3 * 2 && rate >= self.rate / 2 * 3 {
            self.window = self.window.saturating_mul(2).min(self.max);
            self.rate = rate;
            self.backoff.reset();
        } else {
            self.next_sample_at = now + self.backoff.next_delay();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    #[test]
    fn grows_for_a_paced_sender_until_it_queues() {
        let mut bdp = BdpEstimator::new(512 << 10, 8 << 20, Instant::now());
        assert!(bdp.grow_if_unqueued(300 * KIB, ROUND_TRIP, ROUND_TRIP));
        assert!(!bdp.grow_if_unqueued(300 * KIB, ROUND_TRIP, ROUND_TRIP));
        assert!(!bdp.grow_if_unqueued(600 * KIB, 2 * ROUND_TRIP, ROUND_TRIP));
        assert_eq!(bdp.window(), 1 << 20);
    }

    #[test]
    fn the_window_grows_only_while_it_may_be_the_limit() {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, 8 << 20, start);
        assert!(!bdp.is_due(100 * KIB, start) && bdp.is_due(128 * KIB, start));
        bdp.record(250 * KIB, ROUND_TRIP, 250 * KIB, start);
        assert_eq!(bdp.window(), 512 << 10);
        // This is far less than a window per round trip, so the bottleneck is elsewhere and sampling backs off.
        bdp.record(300 * KIB, ROUND_TRIP, 600 * KIB, start);
        assert_eq!(bdp.window(), 512 << 10);
        assert!(
            !bdp.is_due(10_000 * KIB, start + INITIAL_BACKOFF / 2)
                && bdp.is_due(10_000 * KIB, start + INITIAL_BACKOFF)
        );
        bdp.record(0, ROUND_TRIP, 10_000 * KIB, start);
        assert!(
            !bdp.is_due(20_000 * KIB, start + INITIAL_BACKOFF)
                && bdp.is_due(20_000 * KIB, start + INITIAL_BACKOFF * 2)
        );
    }

    #[test]
    fn window_stops_growing_on_a_slow_link() {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, 8 << 20, start);
        for _ in 0..100 {
            // At 64 KiB/s, the acknowledgment queues behind the full windows of three streams.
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

    /// Returns the window after receiving 64 MiB, at 64 KiB per `each`.
    fn window_at_rate(max: u32, each: Duration) -> u32 {
        let start = Instant::now();
        let mut bdp = BdpEstimator::new(256 << 10, max, start);
        for n in 1..=1024 {
            bdp.grow_if_fast(u64::from(n) * 64 * KIB, start + each * n);
        }
        bdp.window()
    }

    /// Guards against a node and an agent in one data center waiting on each other's window updates.
    #[test]
    fn a_window_that_is_used_up_quickly_grows_without_a_ping() {
        assert_eq!(window_at_rate(8 << 20, Duration::from_micros(50)), MAX_FAST_WINDOW);
        assert_eq!(window_at_rate(400 << 10, Duration::from_micros(50)), 400 << 10);
        assert_eq!(window_at_rate(8 << 20, Duration::from_millis(5)), 256 << 10, "100 Mbit/s");
    }
}
