//! PING timeout: the peer is unresponsive once a PING is outstanding and no data has moved for `ping_timeout`.
//!
//! On a slow link the acknowledgment queues behind earlier data and can take much longer. Received bytes, or a full
//! socket becoming writable, also show that the peer is alive. They extend the deadline up to `MAX_TIMEOUT_FACTOR`
//! times the timeout.

use std::time::Duration;

use tokio::time::Instant;

/// The multiple of `ping_timeout` that an acknowledgment may take while data moves. By default that is one minute,
/// enough for 4 MiB at 70 KiB/s; Linux buffers no more than that per connection.
const MAX_TIMEOUT_FACTOR: u32 = 12;

/// Tracks the last activity on a tunnel to compute the PING deadline.
#[derive(Debug)]
pub struct PingTimeout {
    since: Instant,
    activity: u64,
    timeout: Duration,
}

impl PingTimeout {
    /// Starts with activity at `now`.
    pub fn new(timeout: Duration, now: Instant) -> PingTimeout {
        PingTimeout { since: now, activity: 0, timeout }
    }

    /// Returns the configured `ping_timeout`.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns when the last activity was observed.
    pub(crate) fn last_activity(&self) -> Instant {
        self.since
    }

    /// Records activity. `activity` is a counter that increases with every sign of life.
    pub fn observe(&mut self, activity: u64, now: Instant) {
        if activity != self.activity {
            self.activity = activity;
            self.since = now;
        }
    }

    /// Returns the deadline for a PING sent at `pinged`, assuming no further activity.
    pub fn deadline(&self, pinged: Instant) -> Instant {
        let quiet = self.since.max(pinged) + self.timeout;
        quiet.min(pinged + self.timeout * MAX_TIMEOUT_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn activity_extends_the_deadline_up_to_a_limit() {
        let start = Instant::now();
        let mut timeout = PingTimeout::new(5 * SECOND, start);
        let pinged = start + SECOND;
        assert_eq!(timeout.deadline(pinged), start + 6 * SECOND, "only activity after the PING counts");
        timeout.observe(1, start + 3 * SECOND);
        timeout.observe(1, start + 4 * SECOND);
        assert_eq!(timeout.deadline(pinged), start + 8 * SECOND);
        timeout.observe(2, start + 59 * SECOND);
        assert_eq!(timeout.deadline(pinged), start + 61 * SECOND);
    }
}
