//! Cheap detection of a high request rate.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The clock is read once per this many requests.
const BATCH: u64 = 1_000;
/// The rate is high if [`BATCH`] requests arrive within this time.
const BUSY_WINDOW: Duration = Duration::from_secs(1);

/// A meter that measures the request rate in batches.
#[derive(Debug)]
pub(crate) struct RateDetector {
    started: AtomicU64,
    /// When the previous batch was completed.
    last: Mutex<Instant>,
}

impl RateDetector {
    pub(crate) fn new(now: Instant) -> RateDetector {
        RateDetector { started: AtomicU64::new(0), last: Mutex::new(now) }
    }

    /// Counts a request. Returns true if it completes a batch within [`BUSY_WINDOW`].
    pub(crate) fn count(&self, now: impl FnOnce() -> Instant) -> bool {
        let started = self.started.fetch_add(1, Relaxed) + 1;
        if !started.is_multiple_of(BATCH) {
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

    /// Counts the busy signals for evenly spaced requests.
    fn busy_signals(requests: u32, every: Duration) -> usize {
        let start = Instant::now();
        let rate = RateDetector::new(start);
        (0..requests).filter(|n| rate.count(|| start + every * *n)).count()
    }

    #[test]
    fn fast_sequential_client_is_busy() {
        assert_eq!(busy_signals(5_000, Duration::from_micros(250)), 5);
    }

    #[test]
    fn hundred_requests_per_second_are_never_busy() {
        assert_eq!(busy_signals(50_000, Duration::from_millis(10)), 0);
    }
}
