//! Adaptive tick interval: the engine ticks as rarely as the running calls allow.
//!
//! | The last tick found | Next tick |
//! |---|---|
//! | a slow call, now or recently | after [`SLICE`] |
//! | a call, which may turn out slow | after [`TICK`] |
//! | no call | after [`IDLE_TICK`] |
//! | no call, and none recently | when the next call wakes the ticker |

use std::time::{Duration, Instant};

use crate::limits::{IDLE_TICK, SLICE, TICK};

/// The meaning of "recently" in the table above. Under steady load, the ticker never has to be woken.
const RECENT: Duration = Duration::from_millis(100);

/// The history of recent ticks.
pub(crate) struct TickRate {
    last_tick: Instant,
    last_call: Instant,
    last_slow: Option<Instant>,
}

impl TickRate {
    /// The state of a ticker that a call has just woken.
    pub(crate) fn new(now: Instant) -> TickRate {
        TickRate { last_tick: now, last_call: now, last_slow: None }
    }

    /// Records a tick at which `calls` were running, `slow` of them on the slow threads.
    pub(crate) fn ticked(&mut self, now: Instant, calls: usize, slow: usize) {
        self.last_tick = now;
        if calls > 0 {
            self.last_call = now;
        }
        if slow > 0 {
            self.last_slow = Some(now);
        }
    }

    /// The time until the next tick.
    pub(crate) fn interval(&self) -> Duration {
        if self.last_slow.is_some_and(|slow| self.last_tick - slow < RECENT) {
            SLICE
        } else if self.last_call == self.last_tick {
            TICK
        } else {
            IDLE_TICK
        }
    }

    /// Whether the ticker may sleep until the next call.
    pub(crate) fn is_idle(&self) -> bool {
        self.last_tick - self.last_call >= RECENT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interval after each tick, given its numbers of calls and slow calls.
    fn intervals(rate: &mut TickRate, ticks: &[(usize, usize)]) -> Vec<Duration> {
        let tick = |&(calls, slow): &(usize, usize)| {
            rate.ticked(rate.last_tick + rate.interval(), calls, slow);
            rate.interval()
        };
        ticks.iter().map(tick).collect()
    }

    #[test]
    fn running_call_shortens_the_interval() {
        let mut rate = TickRate::new(Instant::now());
        assert_eq!(rate.interval(), TICK, "the call that woke the clock");
        assert_eq!(
            intervals(&mut rate, &[(0, 0), (1, 0), (1, 0), (0, 0)]),
            [IDLE_TICK, TICK, TICK, IDLE_TICK]
        );
    }

    #[test]
    fn ticks_stay_fast_after_a_slow_call_then_stop() {
        let mut rate = TickRate::new(Instant::now());
        assert_eq!(intervals(&mut rate, &[(1, 1)]), [SLICE]);
        assert_eq!(intervals(&mut rate, &[(0, 0); 999]), [SLICE; 999]);
        assert!(!rate.is_idle());
        assert_eq!(intervals(&mut rate, &[(0, 0)]), [IDLE_TICK]);
        assert!(rate.is_idle());
    }
}
