//! Circuit breaker for a failing plugin, so requests that crash it cannot force endless instantiation.

use std::time::Duration;

use parking_lot::Mutex;
use piko_units::Backoff;
use tokio::time::Instant;

/// Consecutive failures that open the breaker.
const FAILURE_THRESHOLD: u32 = 5;
/// Failures further apart than this do not count as consecutive.
const WINDOW: Duration = Duration::from_secs(10);
/// Initial time that the breaker stays open. Doubles with each failed probe.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Time between half-open probes.
const BACKOFF: Backoff = Backoff::new(INITIAL_BACKOFF, Duration::from_secs(60));

/// The circuit breaker of one plugin version.
#[derive(Default)]
pub(crate) struct Breaker {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    failures: u32,
    last: Option<Instant>,
    failed_probes: u32,
    until: Option<Instant>,
    is_probing: bool,
}

impl Breaker {
    /// Whether the plugin may be called. After the backoff, one call at a time is let through as a probe.
    pub(crate) fn allows(&self) -> bool {
        let mut state = self.state.lock();
        match state.until {
            None => true,
            Some(until) if Instant::now() < until => false,
            Some(_) => {
                // Half-open probe. Block other calls for another backoff period, in case it never reports back.
                state.until = Some(Instant::now() + BACKOFF.delay(state.failed_probes));
                state.is_probing = true;
                true
            }
        }
    }

    /// Whether the breaker is open or half-open.
    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().until.is_some()
    }

    pub(crate) fn succeeded(&self) {
        let mut state = self.state.lock();
        if state.failures > 0 || state.until.is_some() {
            *state = State::default();
        }
    }

    /// Records a failure. Returns `true` if it opened the breaker.
    pub(crate) fn failed(&self) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.until.is_some() {
            // Without a probe, this call started before the breaker opened, and says nothing new.
            if std::mem::take(&mut state.is_probing) {
                state.failed_probes = state.failed_probes.saturating_add(1);
                state.until = Some(now + BACKOFF.delay(state.failed_probes));
            }
            return false;
        }
        if state.last.is_some_and(|last| now.duration_since(last) > WINDOW) {
            state.failures = 0;
        }
        state.failures += 1;
        state.last = Some(now);
        if state.failures < FAILURE_THRESHOLD {
            return false;
        }
        state.until = Some(now + INITIAL_BACKOFF);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn opens_after_five_failures_and_backs_off() {
        let breaker = Breaker::default();
        assert!((0..4).all(|_| !breaker.failed() && breaker.allows()));
        assert!(breaker.failed());
        assert!(!breaker.allows());
        tokio::time::advance(INITIAL_BACKOFF).await;
        assert!(breaker.allows(), "half-open probe");
        assert!(!breaker.allows(), "one at a time");
        breaker.failed();
        tokio::time::advance(INITIAL_BACKOFF).await;
        assert!(!breaker.allows(), "the backoff has doubled");
        tokio::time::advance(INITIAL_BACKOFF).await;
        assert!(breaker.allows());
        breaker.succeeded();
        assert!(breaker.allows() && !breaker.is_open());
    }

    #[tokio::test(start_paused = true)]
    async fn one_burst_of_failures_does_not_extend_the_backoff() {
        let breaker = Breaker::default();
        assert_eq!((0..16).filter(|_| breaker.failed()).count(), 1);
        tokio::time::advance(INITIAL_BACKOFF).await;
        assert!(breaker.allows());
    }

    #[tokio::test(start_paused = true)]
    async fn sporadic_failures_do_not_open_it() {
        let breaker = Breaker::default();
        for _ in 0..20 {
            assert!(!breaker.failed());
            tokio::time::advance(WINDOW + Duration::from_secs(1)).await;
        }
        assert!(breaker.allows());
    }
}
