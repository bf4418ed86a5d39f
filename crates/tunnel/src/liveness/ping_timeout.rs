//! When the other end of a tunnel is taken for dead: a PING has no answer, and nothing has moved for `ping_timeout`.
//!
//! On a slow line the answer waits behind all that was sent before it, much longer than that. Bytes that come meanwhile, or
//! that the full connection takes at last, show as well that somebody is there, for [`LONGEST`].

use std::time::Duration;

use tokio::time::Instant;

/// How many times `ping_timeout` the answer to a PING may take while bytes move. By default that is a minute, in which 4 MiB
/// pass at 70 KiB/s; Linux holds no more for one connection.
const LONGEST: u32 = 12;

/// Since when nothing has moved.
#[derive(Debug)]
pub(crate) struct Silence {
    since: Instant,
    signs: u64,
    pub(crate) timeout: Duration,
}

impl Silence {
    pub(crate) fn new(timeout: Duration, now: Instant) -> Silence {
        Silence { since: now, signs: 0, timeout }
    }

    /// `signs`: a count that grows with each sign of life.
    pub(crate) fn hear(&mut self, signs: u64, now: Instant) {
        if signs != self.signs {
            (self.signs, self.since) = (signs, now);
        }
    }

    /// When the other end is dead, if no answer comes to the PING of that time, nor anything else.
    pub(crate) fn ends(&self, pinged: Instant) -> Instant {
        let quiet = self.since.max(pinged) + self.timeout;
        quiet.min(pinged + self.timeout * LONGEST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn what_moves_puts_the_end_off_but_not_for_ever() {
        let start = Instant::now();
        let mut silence = Silence::new(5 * SECOND, start);
        let pinged = start + SECOND;
        assert_eq!(silence.ends(pinged), start + 6 * SECOND, "only what came after the PING counts");
        silence.hear(1, start + 3 * SECOND);
        silence.hear(1, start + 4 * SECOND);
        assert_eq!(silence.ends(pinged), start + 8 * SECOND);
        silence.hear(2, start + 59 * SECOND);
        assert_eq!(silence.ends(pinged), start + 61 * SECOND);
    }
}
