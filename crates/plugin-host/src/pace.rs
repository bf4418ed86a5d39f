//! Adaptive tick interval: the engine ticks as rarely as the running calls allow.
//!
//! | The last tick found | Next tick |
//! |---|---|
//! | a slow call, now or recently | after [`SLICE`] |
//! | a call, which may turn out slow | after [`TICK`] |
//! | no call | after [`IDLE_TICK`] |
//! | no call, and none recently | when the next call wakes the ticker |

use std::time::{Duration, Instant};

use crate::limits::{CALM_TICK, SLICE, TICK};

/// The meaning of "recently" in the table above. Under steady load, the ticker never has to be woken.
const PATIENCE: Duration = Duration::from_millis(100);

/// The history of recent ticks.
pub(crate) struct Pace {
    last_tick: Instant,
    last_call: Instant,
    last_slow: Option<Instant>,
}

impl Pace {
    /// The state of a ticker that a call has just woken.
    pub(crate) fn new(now: Instant) -> Pace {
        Pace { last_tick: now, last_call: now, last_slow: None }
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
    pub(crate) fn pause(&self) -> Duration {
        if self.last_slow.is_some_and(|slow| self.last_tick - slow < PATIENCE) {
            SLICE
        } else if self.last_call == self.last_tick {
            TICK
        } else {
            CALM_TICK
        }
    }

    /// Whether the ticker may sleep until the next call.
    pub(crate) fn is_idle(&self) -> bool {
        self.last_tick - self.last_call >= PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interval after each tick, given its numbers of calls and slow calls.
    fn pauses(pace: &mut Pace, ticks: &[(usize, usize)]) -> Vec<Duration> {
        let tick = |&(calls, slow): &(usize, usize)| {
            pace.ticked(pace.last_tick + pace.pause(), calls, slow);
            pace.pause()
        };
        ticks.iter().map(tick).collect()
    }

    #[test]
    fn a_call_that_a_tick_met_is_looked_at_again_soon() {
        let mut pace = Pace::new(Instant::now());
        assert_eq!(pace.pause(), TICK, "the call that woke the clock");
        assert_eq!(pauses(&mut pace, &[(0, 0), (1, 0), (1, 0), (0, 0)]), [CALM_TICK, TICK, TICK, CALM_TICK]);
    }

    #[test]
    fn after_a_slow_call_it_stays_quick_for_a_while_and_then_stands_still() {
        let mut pace = Pace::new(Instant::now());
        assert_eq!(pauses(&mut pace, &[(1, 1)]), [SLICE]);
        assert_eq!(pauses(&mut pace, &[(0, 0); 999]), [SLICE; 999]);
        assert!(!pace.is_idle());
        assert_eq!(pauses(&mut pace, &[(0, 0)]), [CALM_TICK]);
        assert!(pace.is_idle());
    }
}
