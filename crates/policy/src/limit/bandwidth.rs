//! Bandwidth limits, per endpoint, node and direction.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use piko_wire::EndpointKey;

/// The time's worth of its rate that an idle endpoint may send at once. This also absorbs late timers.
const BURST: Duration = Duration::from_millis(100);
/// The maximum size of a reservation. Larger ones would make concurrent streams wait for each other.
const MAX_CHUNK: u64 = 64 << 10;
/// Below this many endpoints, removing idle ones is not worth a scan.
const MIN_PRUNE_LEN: usize = 64;

/// One `bandwidth` rule. Each endpoint that it matches has its own budget.
pub(crate) struct Bandwidth {
    bytes_per_second: u64,
    endpoints: Mutex<Endpoints>,
}

struct Endpoints {
    throttles: HashMap<EndpointKey, Throttle>,
    /// The number of throttles at which idle ones are removed. Clients choose the names that a pattern matches, so the
    /// map would otherwise grow without bound.
    prune_len: usize,
}

/// The budget that all streams of one endpoint share.
#[derive(Clone)]
pub(crate) struct Throttle(Arc<Budget>);

struct Budget {
    bytes_per_second: u64,
    /// For each direction, the time at which all bytes reserved so far will have been sent at the configured rate.
    upload: Mutex<Instant>,
    download: Mutex<Instant>,
}

impl Bandwidth {
    pub(crate) fn new(bytes_per_second: u64) -> Bandwidth {
        let endpoints = Endpoints { throttles: HashMap::new(), prune_len: MIN_PRUNE_LEN };
        Bandwidth { bytes_per_second: bytes_per_second.max(1), endpoints: Mutex::new(endpoints) }
    }

    /// Returns the endpoint's throttle, which is created on first use.
    pub(crate) fn of(&self, endpoint: &EndpointKey) -> Throttle {
        let mut endpoints = self.endpoints.lock();
        if let Some(throttle) = endpoints.throttles.get(endpoint) {
            return throttle.clone();
        }
        let now = Instant::now();
        if endpoints.throttles.len() >= endpoints.prune_len {
            endpoints.throttles.retain(|_, throttle| !throttle.is_idle(now));
            endpoints.prune_len = MIN_PRUNE_LEN.max(2 * endpoints.throttles.len());
        }
        let throttle = Throttle(Arc::new(Budget {
            bytes_per_second: self.bytes_per_second,
            upload: Mutex::new(now),
            download: Mutex::new(now),
        }));
        endpoints.throttles.insert(endpoint.clone(), throttle.clone());
        throttle
    }
}

impl Throttle {
    /// Reserves `bytes` toward the service, and returns how long to wait before sending them.
    pub(crate) fn upload(&self, bytes: usize) -> Duration {
        self.reserve(&self.0.upload, bytes, Instant::now())
    }

    /// Reserves `bytes` toward the client, and returns how long to wait before sending them.
    pub(crate) fn download(&self, bytes: usize) -> Duration {
        self.reserve(&self.0.download, bytes, Instant::now())
    }

    /// Returns the maximum to reserve at once, so that data flows evenly and a canceled stream wastes little.
    pub(crate) fn max_chunk(&self) -> usize {
        (self.0.bytes_per_second / 10).clamp(1, MAX_CHUNK) as usize
    }

    fn reserve(&self, direction: &Mutex<Instant>, bytes: usize, now: Instant) -> Duration {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000).div_ceil(self.0.bytes_per_second);
        let mut sent_at = direction.lock();
        *sent_at = now.max(*sent_at) + Duration::from_nanos(nanos);
        sent_at.saturating_duration_since(now).saturating_sub(BURST)
    }

    /// Whether a new throttle would behave the same.
    fn is_idle(&self, now: Instant) -> bool {
        Arc::strong_count(&self.0) == 1 && *self.0.upload.lock() <= now && *self.0.download.lock() <= now
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn endpoint(name: &str) -> EndpointKey {
        name.parse().unwrap()
    }

    #[test]
    fn reservations_queue_at_the_rate_after_one_burst() {
        let throttle = Bandwidth::new(1000).of(&endpoint("a"));
        let start = Instant::now();
        let wait = |bytes: usize, at: u64| {
            throttle.reserve(&throttle.0.upload, bytes, start + Duration::from_secs(at)).as_millis()
        };
        assert_eq!(throttle.max_chunk(), 100);
        assert_eq!([wait(100, 0), wait(100, 0), wait(500, 0)], [0, 100, 600]);
        assert_eq!([wait(100, 60), wait(100, 60)], [0, 100], "idle time is not saved up");
    }

    #[test]
    fn only_idle_endpoints_are_forgotten() {
        let bandwidth = Bandwidth::new(1000);
        let held = bandwidth.of(&endpoint("held"));
        assert!(!bandwidth.of(&endpoint("busy")).download(1_000_000).is_zero());
        for n in 0..1000 {
            bandwidth.of(&endpoint(&format!("e{n}")));
        }
        assert!(bandwidth.endpoints.lock().throttles.len() <= MIN_PRUNE_LEN);
        assert!(Arc::ptr_eq(&held.0, &bandwidth.of(&endpoint("held")).0));
        assert!(!bandwidth.of(&endpoint("busy")).download(1).is_zero());
        assert!(bandwidth.of(&endpoint("busy")).upload(1).is_zero(), "directions are separate");
        assert!(held.download(1).is_zero(), "endpoints are separate");
    }
}
