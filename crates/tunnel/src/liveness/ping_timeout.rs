//! When the other end of a tunnel is taken for dead: a PING has no answer, and nothing has moved for `ping_timeout`.
//!
//! On a slow line the answer waits behind all that was sent before it, much longer than that. Bytes that come meanwhile, or
//! that the full connection takes at last, show as well that somebody is there, for [`MAX_TIMEOUT_FACTOR`].

use std::time::Duration;

use tokio::time::Instant;

/// How many times `ping_timeout` the answer to a PING may take while bytes move. By default that is a minute, in which 4 MiB
/// pass at 70 KiB/s; Linux holds no more for one connection.
const MAX_TIMEOUT_FACTOR: u32 = 12;

/// Since when nothing has moved.
#[derive(Debug)]
pub(crate) struct PingTimeout {
    since: Instant,
    activity: u64,
    pub(crate) timeout: Duration,
}

impl PingTimeout {
    pub(crate) fn new(timeout: Duration, now: Instant) -> PingTimeout {
        PingTimeout { since: now, activity: 0, timeout }
    }

    /// `signs`: a count that grows with each sign of life.
    pub(crate) fn observe(&mut self, activity: u64, now: Instant) {
        if activity != self.activity {
            (self.activity, self.since) = (activity, now);
        }
    }

    /// When the other end is dead, if no answer comes to the PING of that time, nor anything else.
    pub(crate) fn deadline(&self, pinged: Instant) -> Instant {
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
        assert_eq!(timeout.deadline(pinged), start + 6 * SECOND, "only what came after the PING counts");
        timeout.observe(1, start + 3 * SECOND);
        timeout.observe(1, start + 4 * SECOND);
        assert_eq!(timeout.deadline(pinged), start + 8 * SECOND);
        timeout.observe(2, start + 59 * SECOND);
        assert_eq!(timeout.deadline(pinged), start + 61 * SECOND);
    }
}
