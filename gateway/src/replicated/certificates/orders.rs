//! Orders in flight on this node, and the cluster's failed orders with their backoff.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::record::now;

/// Seconds between attempts. Let's Encrypt allows five failed validations per name and hour.
const BACKOFF: [i64; 6] = [5, 30, 180, 900, 2700, 3600];
/// Bounds a delay that the certificate authority requests, in seconds.
const MAX_DELAY: i64 = 7 * 24 * 3600;
/// How long a failure is kept once nobody retries it, in seconds.
const RETENTION: i64 = 3600;
/// Bounds the failures, since agents choose names, and the length of their messages.
const MAX_FAILURES: usize = 50_000;
const MAX_ERROR_CHARS: usize = 1000;

/// The last failed order of a name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Failure {
    /// The version of the certificate that the order should have replaced. A later certificate voids the failure.
    pub(super) version: i64,
    pub(super) attempts: usize,
    pub(super) retry_at: i64,
    pub(super) error: String,
}

/// The orders of one node, each with the key authorization that all nodes must serve.
pub(super) type InFlight = BTreeMap<String, Option<String>>;

#[derive(Default)]
pub(super) struct Orders {
    pub(super) in_flight: Mutex<InFlight>,
    failures: Mutex<HashMap<String, Failure>>,
}

impl Orders {
    /// The last failure to replace the certificate of this version.
    pub(super) fn failure(&self, name: &str, version: i64) -> Option<Failure> {
        self.failures.lock().get(name).filter(|failure| failure.version == version).cloned()
    }

    pub(super) fn failures(&self) -> HashMap<String, Failure> {
        self.failures.lock().clone()
    }

    /// Records a failure and schedules the next attempt, no sooner than `retry_after`.
    pub(super) fn fail(&self, name: &str, version: i64, error: &str, retry_after: Duration) -> Failure {
        let earlier = self.failure(name, version).map_or(0, |failure| failure.attempts);
        let requested = i64::try_from(retry_after.as_secs()).unwrap_or(MAX_DELAY).min(MAX_DELAY);
        let delay = BACKOFF[earlier.min(BACKOFF.len() - 1)].max(requested);
        let error = error.chars().take(MAX_ERROR_CHARS).collect();
        let failure =
            Failure { version, attempts: earlier.saturating_add(1), retry_at: now() + delay, error };
        self.merge(name.to_owned(), failure.clone());
        failure
    }

    /// Takes a failure unless a later one is known.
    pub(super) fn merge(&self, name: String, failure: Failure) {
        let mut failures = self.failures.lock();
        let is_new = match failures.get(&name) {
            Some(known) => known.version != failure.version || known.attempts < failure.attempts,
            None => failures.len() < MAX_FAILURES,
        };
        if is_new && failure.retry_at > now() - RETENTION {
            failures.insert(name, failure);
        }
    }

    pub(super) fn remove_expired(&self) {
        let oldest = now() - RETENTION;
        self.failures.lock().retain(|_, failure| failure.retry_at > oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_grows_and_ends_with_a_new_certificate() {
        let (orders, start) = (Orders::default(), now());
        let first = orders.fail("a", 0, "refused", Duration::ZERO);
        let second = orders.fail("a", 0, "refused", Duration::ZERO);
        assert!(second.attempts == 2 && second.retry_at > first.retry_at);
        assert!(orders.fail("a", 0, "rate limited", Duration::from_secs(9000)).retry_at >= start + 9000);
        orders.merge("a".into(), first);
        assert_eq!(orders.failure("a", 0).map(|failure| failure.attempts), Some(3));
        assert!(orders.failure("a", 1).is_none());
    }
}
