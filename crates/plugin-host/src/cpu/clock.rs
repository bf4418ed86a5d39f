//! Per-call time accounting: when a call yields its thread and when it times out.
//!
//! A call is charged the CPU time of the thread that runs it, so neither preemption nor waiting behind other slow calls
//! counts against its timeout. Reading that clock is a system call, so accounting starts at the call's first tick.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::cpu::threads;
use crate::limits::{TICK, wall_timeout};

thread_local! {
    /// The CPU time of this thread when it last resumed a call.
    static RESUMED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// Whether a call on this thread has just yielded, as opposed to waiting for I/O.
    static YIELDED: Cell<bool> = const { Cell::new(false) };
}

/// The running time of one call.
pub(crate) struct CallClock {
    pub(crate) timeout: Duration,
    /// When the call started, moved forward by the time that it has spent paused.
    started: Instant,
    slice: SliceStart,
    /// The CPU time charged since the first tick.
    ran: Duration,
}

/// The start of the interval that the next tick charges.
#[derive(Clone, Copy)]
enum SliceStart {
    /// The call has not seen a tick yet.
    Unmeasured,
    /// The previous tick, at this CPU time of the same thread.
    Tick(Duration),
    /// The end of a yield, possibly on another thread. See [`RESUMED`].
    Resumed,
}

/// The decision for a call that is still running at an epoch tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TickAction {
    /// Keep running: the call is still short.
    Continue,
    /// Yield the thread to other tasks, with [`yield_now`].
    Yield,
    /// Abort the call.
    TimedOut,
}

/// Yields to other tasks, then starts the call's next time slice.
pub(crate) async fn yield_now() {
    YIELDED.set(true);
    tokio::task::yield_now().await;
    RESUMED.set(threads::cpu_time());
}

/// Polls a call, and reports whether it yielded because it ran for too long.
pub(crate) fn detect_yield<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    YIELDED.set(false);
    let polled = poll();
    (polled, YIELDED.get())
}

impl CallClock {
    pub(crate) fn start(timeout: Duration) -> Self {
        CallClock { timeout, started: Instant::now(), slice: SliceStart::Unmeasured, ran: Duration::ZERO }
    }

    /// The CPU time that has been charged.
    pub(crate) fn ran(&self) -> Duration {
        self.ran
    }

    /// Charges the call for its last slice and decides how it goes on. Call it at each epoch tick while the call runs.
    pub(crate) fn on_tick(&mut self) -> TickAction {
        let slow = threads::is_slow();
        let action = self.decide(self.started.elapsed(), threads::cpu_time(), slow);
        if slow && action == TickAction::Yield {
            threads::sleep_slice();
        }
        action
    }

    /// Stops charging the call while it waits. Pass the result to [`CallClock::resume`].
    pub(crate) fn pause(&mut self) -> Instant {
        if !matches!(self.slice, SliceStart::Unmeasured) {
            self.charge(threads::cpu_time());
            self.slice = SliceStart::Unmeasured;
        }
        Instant::now()
    }

    /// Ends a pause, so that the wait does not count toward the wall-clock limit.
    pub(crate) fn resume(&mut self, paused: Instant) {
        self.started += paused.elapsed();
    }

    /// Adds the CPU time from the start of the slice up to `cpu`, which is a reading of this thread's clock.
    fn charge(&mut self, cpu: Duration) {
        self.ran += match self.slice {
            SliceStart::Unmeasured => Duration::ZERO,
            SliceStart::Tick(start) => cpu.saturating_sub(start),
            SliceStart::Resumed => cpu.saturating_sub(RESUMED.get()),
        };
    }

    fn decide(&mut self, elapsed: Duration, cpu: Duration, slow: bool) -> TickAction {
        self.charge(cpu);
        // The threshold is half a tick, because a call that runs from one tick to the next is charged slightly less
        // than a whole one.
        let is_long = self.ran > TICK / 2;
        if self.ran >= self.timeout || (is_long && elapsed >= wall_timeout(self.timeout)) {
            return TickAction::TimedOut;
        }
        if slow || is_long {
            self.slice = SliceStart::Resumed;
            return TickAction::Yield;
        }
        self.slice = SliceStart::Tick(cpu);
        TickAction::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::TickAction::{Continue, TimedOut, Yield};
    use super::*;

    /// The decision at each tick of a call with a 10 ms timeout. A tick is the wall time since the start in
    /// milliseconds, and the CPU time since the previous tick in microseconds. Other calls run during each yield.
    fn actions(ticks: impl IntoIterator<Item = (u64, u64)>) -> Vec<TickAction> {
        let mut clock = CallClock::start(Duration::from_millis(10));
        let mut cpu = Duration::from_secs(1);
        let mut slow = false;
        let tick = |(elapsed, ran)| {
            cpu += Duration::from_micros(ran);
            let action = clock.decide(Duration::from_millis(elapsed), cpu, slow);
            if action == Yield {
                cpu += Duration::from_millis(5);
                slow = true;
                RESUMED.set(cpu);
            }
            action
        };
        ticks.into_iter().map(tick).collect()
    }

    #[test]
    fn preemption_is_not_charged() {
        assert_eq!(actions([(4, 20), (150, 20), (60_000, 20)]), [Continue; 3]);
    }

    #[test]
    fn waiting_behind_other_slow_calls_is_not_charged() {
        let ticks = [(1, 1000), (2, 1000)].into_iter().chain((1..=50).map(|n| (10 * n, 100)));
        assert_eq!(actions(ticks)[1..], [Yield; 51]);
    }

    #[test]
    fn call_times_out_after_its_cpu_time() {
        let actions = actions((1..=11).map(|n| (n, 1000)));
        assert_eq!((actions[0], actions[1], actions[9], actions[10]), (Continue, Yield, Yield, TimedOut));
    }

    #[test]
    fn wall_time_of_a_slow_call_is_bounded() {
        assert_eq!(
            actions([(1, 1000), (2, 1000), (2099, 100), (2100, 100)]),
            [Continue, Yield, Yield, TimedOut]
        );
    }
}
