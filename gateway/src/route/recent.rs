//! Endpoints that recently had an upstream. Requests wait for an agent to reconnect only for these.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::RwLock;
use piko_wire::RouteId;
use tokio::time::Instant;

/// How long an endpoint counts as recent after its last request was routed.
pub(super) const RETENTION: Duration = Duration::from_secs(30);
/// The maximum number of endpoints. Expired entries are evicted when it is reached.
const CAPACITY: usize = 100_000;

/// The time when each route last had an upstream, in milliseconds since `start`.
pub(super) struct Recent {
    start: Instant,
    seen: RwLock<HashMap<RouteId, AtomicU64>>,
}

impl Default for Recent {
    fn default() -> Self {
        Recent { start: Instant::now(), seen: RwLock::default() }
    }
}

impl Recent {
    /// Records that the endpoint has an upstream now.
    pub(super) fn touch(&self, route: &RouteId) {
        let now = self.now();
        if let Some(seen) = self.seen.read().get(route) {
            seen.store(now, Relaxed);
            return;
        }

        let mut seen = self.seen.write();
        if seen.len() >= CAPACITY {
            // Another thread may have stored a time later than `now`, hence the `min`.
            seen.retain(|_, at| now - at.load(Relaxed).min(now) < RETENTION.as_millis() as u64);
        }
        // If the map is still full, the endpoint is not tracked, so its requests may get no grace period.
        if seen.len() < CAPACITY {
            seen.insert(route.clone(), AtomicU64::new(now));
        }
    }

    /// Returns whether the endpoint had an upstream within [`RETENTION`].
    pub(super) fn contains(&self, route: &RouteId) -> bool {
        self.within(route, RETENTION)
    }

    /// Returns whether the route was touched within the last `time`.
    pub(super) fn within(&self, route: &RouteId, time: Duration) -> bool {
        let now = self.now();
        let seen = self.seen.read();
        seen.get(route).is_some_and(|at| now - at.load(Relaxed).min(now) < time.as_millis() as u64)
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }
}
