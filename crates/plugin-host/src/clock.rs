//! Per-call time accounting: when a call yields its thread and when it times out.

use std::time::{Duration, Instant};

use crate::limits::{SLICE, TICK};
use crate::threads;

/// The running time of one call.
pub(crate) struct CallClock {
    timeout: Duration,
    started: Instant,
    /// When it started, last resumed or was last checked.
    resumed: Instant,
    /// Observed running time.
    ran: Duration,
}

/// The decision for a call that is still running at an epoch tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Keep running: the call is still short.
    Continue,
    /// Yield the thread to other tasks.
    Yield,
    /// Abort the call.
    Over,
}

impl CallClock {
    pub(crate) fn start(timeout: Duration) -> Self {
        let now = Instant::now();
        CallClock { timeout, started: now, resumed: now, ran: Duration::ZERO }
    }

    /// Called at each epoch tick while the call runs.
    pub(crate) fn turn(&mut self) -> Turn {
        let slow = threads::is_slow();
        let turn = self.judge(Instant::now(), slow);
        if slow && turn == Turn::Yield {
            threads::rest();
            self.resumed = Instant::now();
        }
        turn
    }

    /// Time during which the OS ran other programs is not charged to the plugin. A call is slow only after more than
    /// one tick of observed running time, which takes two checks. It times out only if it was also seen running for a
    /// third of its timeout, or unconditionally after ten times the timeout.
    fn judge(&mut self, now: Instant, slow: bool) -> Turn {
        let most = if slow { 2 * SLICE } else { TICK };
        self.ran += now.duration_since(self.resumed).min(most);
        self.resumed = now;
        let elapsed = now.duration_since(self.started);
        if elapsed >= self.timeout && self.ran * 3 >= self.timeout || elapsed >= self.timeout * 10 {
            return Turn::Over;
        }
        if slow || self.ran > TICK { Turn::Yield } else { Turn::Continue }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decision at each check on a worker thread. Times are milliseconds since the call started.
    fn turns(timeout: u64, looks: &[u64]) -> Vec<Turn> {
        let mut clock = CallClock::start(Duration::from_millis(timeout));
        let start = clock.started;
        looks.iter().map(|at| clock.judge(start + Duration::from_millis(*at), false)).collect()
    }

    #[test]
    fn a_quick_call_whose_core_others_had_for_milliseconds_is_not_slow() {
        assert_eq!(turns(50, &[4]), [Turn::Continue]);
        assert_eq!(turns(50, &[4, 5]), [Turn::Continue, Turn::Yield], "still running");
    }

    #[test]
    fn a_call_is_over_when_it_had_its_time_and_ran_for_a_third_of_it() {
        assert_eq!(turns(3, &[3]), [Turn::Over]);
        assert_eq!(turns(10, &[10, 11, 12, 13]), [Turn::Continue, Turn::Yield, Turn::Yield, Turn::Over]);
        assert_eq!(turns(10, &[100]), [Turn::Over], "regardless of preemption");
    }
}
