//! A limit on a log line that a remote party can cause.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows one line per interval, so that nobody can flood the log.
#[derive(Debug)]
pub struct LogThrottle {
    interval: Duration,
    logged_at: Mutex<Option<Instant>>,
}

impl LogThrottle {
    /// Creates a throttle whose first line is due at once.
    pub const fn new(interval: Duration) -> LogThrottle {
        LogThrottle { interval, logged_at: Mutex::new(None) }
    }

    /// Whether a line is due. If so, the next interval starts.
    pub fn should_log(&self) -> bool {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_some_and(|at| at.elapsed() < self.interval) {
            return false;
        }
        *logged_at = Some(Instant::now());
        true
    }
}
