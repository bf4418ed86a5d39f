//! Exponential backoff.

use std::time::Duration;

/// Delays between retries, which double from an initial one up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    /// Creates a backoff at its first delay.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Backoff { initial, max, retries: 0 }
    }

    /// The delay after `retries` earlier ones, for a caller that does its own counting.
    pub fn delay(&self, retries: u32) -> Duration {
        self.initial.saturating_mul(2u32.saturating_pow(retries)).min(self.max)
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Returns a random part of the next delay (full jitter), so that clients which lost the same server do not retry in
    /// lockstep.
    pub fn pause(&mut self) -> Duration {
        self.next_delay().mul_f64(rand::random())
    }

    /// Starts again at the initial delay. Call it after a success.
    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_max_and_resets() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        for delay in [100, 200, 400, 800, 1000, 1000].map(Duration::from_millis) {
            assert!({ backoff }.pause() <= delay);
            assert_eq!(backoff.next_delay(), delay);
        }
        assert_eq!(backoff.delay(u32::MAX), Duration::from_secs(1));
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_millis(100));
    }
}
