//! Tells many requests a second from few.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The clock is looked at once for so many requests.
const BATCH: u64 = 1_000;
/// [`BATCH`] requests within this time are many.
const BUSY_WINDOW: Duration = Duration::from_secs(1);

/// How fast requests come.
#[derive(Debug)]
pub(crate) struct RateDetector {
    started: AtomicU64,
    /// When the last of so many began.
    last: Mutex<Instant>,
}

impl RateDetector {
    pub(crate) fn new(now: Instant) -> RateDetector {
        RateDetector { started: AtomicU64::new(0), last: Mutex::new(now) }
    }

    /// Counts a request. Returns true for the last of [`BATCH`] that came in a [`BUSY_WINDOW`] time.
    pub(crate) fn count(&self, now: impl FnOnce() -> Instant) -> bool {
        if !(self.started.fetch_add(1, Relaxed) + 1).is_multiple_of(BATCH) {
            return false;
        }
        let now = now();
        let before = std::mem::replace(&mut *self.last.lock(), now);
        now.saturating_duration_since(before) < BUSY_WINDOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of so many requests, one each `every`, say that there are many.
    fn busy_signals(requests: u32, every: Duration) -> usize {
        let start = Instant::now();
        let rate = RateDetector::new(start);
        (0..requests).filter(|n| rate.count(|| start + every * *n)).count()
    }

    #[test]
    fn a_client_that_asks_again_and_again_is_many_requests() {
        assert_eq!(busy_signals(5_000, Duration::from_micros(250)), 5);
    }

    #[test]
    fn a_hundred_requests_a_second_are_few_however_long() {
        assert_eq!(busy_signals(50_000, Duration::from_millis(10)), 0);
    }
}
