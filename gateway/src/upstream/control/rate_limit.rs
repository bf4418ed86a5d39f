//! The rate limit on a tunnel's listener changes.
//!
//! Every change is gossiped to all nodes, so an agent that registers and unregisters in a loop would load the whole
//! cluster.

use std::time::Duration;

use piko_tunnel::limits::MAX_LISTENERS;
use tokio::time::Instant;

use crate::upstream::timer::sleep;

/// The burst size, which is enough to register all of a tunnel's listeners twice.
const BURST: u32 = 2 * MAX_LISTENERS as u32;
/// The time in which the limiter gains one change. Normal deployments change far more slowly.
const INTERVAL: Duration = Duration::from_millis(10);

/// The rate limiter of one tunnel.
#[derive(Default)]
pub(super) struct ChangeLimiter {
    /// When the last change would have happened if all were spaced [`INTERVAL`] apart.
    scheduled: Option<Instant>,
}

impl ChangeLimiter {
    /// Records that a listener was added or removed, or that its health changed.
    pub(super) fn count(&mut self, now: Instant) {
        self.scheduled = Some(self.scheduled.map_or(now, |scheduled| scheduled.max(now)) + INTERVAL);
    }

    /// Waits until another change is allowed. Control messages are not read meanwhile, so they are delayed but not
    /// lost.
    pub(super) async fn ready(&self) {
        let ahead = self.scheduled.map(|scheduled| scheduled.saturating_duration_since(Instant::now()));
        if let Some(wait) = ahead.and_then(|ahead| ahead.checked_sub(BURST * INTERVAL)) {
            sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sustained_changes_are_limited_to_100_per_second() {
        let mut limiter = ChangeLimiter::default();
        let start = Instant::now();
        for _ in 0..=BURST {
            limiter.ready().await;
            limiter.count(Instant::now());
        }
        assert!(start.elapsed() < INTERVAL, "the burst is not delayed");
        for _ in 0..100 {
            limiter.ready().await;
            limiter.count(Instant::now());
        }
        let took = start.elapsed();
        assert!(took >= 99 * INTERVAL && took <= 102 * INTERVAL, "{took:?}");
    }
}
