//! The clock that plugins read, which tests can set.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use piko_units::unix_time;
use tokio::time::Instant;

/// The time as plugins see it. It also expires `kv` and `cache` entries, but has no effect on timeouts.
#[derive(Debug)]
pub struct Clock {
    origin: Instant,
    /// Milliseconds since the Unix epoch, or 0 for the system clock.
    fixed_ms: AtomicU64,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock { origin: Instant::now(), fixed_ms: AtomicU64::new(0) }
    }
}

impl Clock {
    /// Stops the clock at this time.
    pub fn set(&self, time: SystemTime) {
        let ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        self.fixed_ms.store(ms.max(1), Relaxed);
    }

    /// Moves a stopped clock forward. Returns `false` if it is running.
    pub(crate) fn advance(&self, by: Duration) -> bool {
        let by = by.as_nanos().div_ceil(1_000_000) as u64;
        self.fixed_ms.try_update(Relaxed, Relaxed, |ms| (ms > 0).then(|| ms.saturating_add(by))).is_ok()
    }

    /// The time since the Unix epoch.
    pub(crate) fn wall(&self) -> Duration {
        self.fixed().unwrap_or_else(unix_time)
    }

    pub(crate) fn monotonic(&self) -> Duration {
        self.fixed().unwrap_or_else(|| self.origin.elapsed())
    }

    fn fixed(&self) -> Option<Duration> {
        Some(self.fixed_ms.load(Relaxed)).filter(|ms| *ms > 0).map(Duration::from_millis)
    }
}
