//! Exponential backoff with full jitter.

use std::time::Duration;

use rand::Rng as _;

/// Delays between retries. Each delay is random between zero and the current bound (full jitter), so agents that lost
/// the same node do not reconnect in lockstep.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    bound: Duration,
}

impl Backoff {
    /// Creates a backoff whose bound doubles from `initial` up to `max`.
    pub fn new(initial: Duration, max: Duration) -> Self {
        Backoff { initial, max, bound: initial }
    }

    /// The agent's reconnect backoff: 100 ms, doubling up to 15 s.
    pub fn agent() -> Self {
        Backoff::new(Duration::from_millis(100), Duration::from_secs(15))
    }

    /// Returns the next delay and doubles the bound, up to `max`.
    pub fn pause(&mut self) -> Duration {
        let pause = self.bound.mul_f64(rand::rng().random());
        self.bound = (self.bound * 2).min(self.max);
        pause
    }

    /// Resets the bound to `initial`. Call it after a success.
    pub fn reset(&mut self) {
        self.bound = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_doubles_up_to_max_and_resets() {
        let mut backoff = Backoff::agent();
        for bound in [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 15_000, 15_000] {
            assert_eq!(backoff.bound, Duration::from_millis(bound));
            assert!(backoff.pause() <= Duration::from_millis(bound));
        }
        backoff.reset();
        assert_eq!(backoff.bound, Duration::from_millis(100));
    }
}
