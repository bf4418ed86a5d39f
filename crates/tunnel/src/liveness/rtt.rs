//! The round-trip time of a tunnel, taken from the PINGs sent for liveness and window sizing. Under load it includes
//! queueing delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The latest round-trip time of a tunnel. Clones share the value and may outlive the tunnel.
#[derive(Debug, Clone, Default)]
pub struct RoundTrip {
    /// The time in microseconds, or 0 before the first measurement.
    micros: Arc<AtomicU64>,
}

impl RoundTrip {
    /// Returns the latest measurement, or `None` before the first PING is acknowledged.
    pub fn last(&self) -> Option<Duration> {
        let micros = self.micros.load(Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros))
    }

    /// Stores a measurement.
    pub fn record(&self, rtt: Duration) {
        // On loopback it can be under a microsecond, and 0 means unmeasured.
        let micros = u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX).max(1);
        self.micros.store(micros, Relaxed);
    }
}
