//! A limit on a log line that a remote party can cause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A rate limit that allows one log line per interval, so that nobody can flood the log.
#[derive(Debug)]
pub struct LogThrottle {
    interval: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    logged_at: Option<Instant>,
    /// The number of events since the last log line.
    unreported: u64,
}

impl LogThrottle {
    /// Creates a throttle whose first line is due at once.
    pub const fn new(interval: Duration) -> LogThrottle {
        LogThrottle { interval, state: Mutex::new(State { logged_at: None, unreported: 0 }) }
    }

    /// Records an event, and returns whether a line is due. If so, the next interval starts.
    pub fn should_log(&self) -> bool {
        self.count().is_some()
    }

    /// Records an event. If a line is due, starts the next interval and returns the number of events that the line
    /// stands for, including this one.
    pub fn count(&self) -> Option<u64> {
        let mut state = self.state.lock();
        state.unreported += 1;
        if state.logged_at.is_some_and(|at| at.elapsed() < self.interval) {
            return None;
        }
        state.logged_at = Some(Instant::now());
        Some(std::mem::take(&mut state.unreported))
    }
}
