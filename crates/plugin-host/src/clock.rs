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
pub(crate) enum TickAction {
    /// Keep running: the call is still short.
    Continue,
    /// Yield the thread to other tasks.
    Yield,
    /// Abort the call.
    TimedOut,
}

impl CallClock {
    pub(crate) fn start(timeout: Duration) -> Self {
        let now = Instant::now();
        CallClock { timeout, started: now, resumed: now, ran: Duration::ZERO }
    }

    /// Called at each epoch tick while the call runs.
    pub(crate) fn on_tick(&mut self) -> TickAction {
        let slow = threads::is_slow();
        let action = self.decide(Instant::now(), slow);
        if slow && action == TickAction::Yield {
            threads::sleep_slice();
            self.resumed = Instant::now();
        }
        action
    }

    /// Time during which the OS ran other programs is not charged to the plugin. A call is slow only after more than
    /// one tick of observed running time, which takes two checks. It times out only if it was also seen running for a
    /// third of its timeout, or unconditionally after ten times the timeout.
    fn decide(&mut self, now: Instant, slow: bool) -> TickAction {
        let max = if slow { 2 * SLICE } else { TICK };
        self.ran += now.duration_since(self.resumed).min(max);
        self.resumed = now;
        let elapsed = now.duration_since(self.started);
        if elapsed >= self.timeout && self.ran * 3 >= self.timeout || elapsed >= self.timeout * 10 {
            return TickAction::TimedOut;
        }
        if slow || self.ran > TICK { TickAction::Yield } else { TickAction::Continue }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decision at each check on a worker thread. Times are milliseconds since the call started.
    fn actions(timeout: u64, checks: &[u64]) -> Vec<TickAction> {
        let mut clock = CallClock::start(Duration::from_millis(timeout));
        let start = clock.started;
        checks.iter().map(|at| clock.decide(start + Duration::from_millis(*at), false)).collect()
    }

    #[test]
    fn preempted_fast_call_is_not_slow() {
        assert_eq!(actions(50, &[4]), [TickAction::Continue]);
        assert_eq!(actions(50, &[4, 5]), [TickAction::Continue, TickAction::Yield], "still running");
    }

    #[test]
    fn timeout_requires_a_third_of_it_spent_running() {
        assert_eq!(actions(3, &[3]), [TickAction::TimedOut]);
        assert_eq!(
            actions(10, &[10, 11, 12, 13]),
            [TickAction::Continue, TickAction::Yield, TickAction::Yield, TickAction::TimedOut]
        );
        assert_eq!(actions(10, &[100]), [TickAction::TimedOut], "regardless of preemption");
    }
}
