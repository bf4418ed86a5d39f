//! The circuit breaker of one plugin version, so that requests which crash it cannot force endless instantiation.
//!
//! A client can provoke any failure, so the breaker opens per client. Even then it only throttles: several users may
//! share an address, and only a call shows whether their requests are healthy.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::isolation::fairness::Client;

/// Consecutive failures that open the breaker.
const FAILURE_THRESHOLD: u32 = 5;
/// How long a failure counts.
const WINDOW: Duration = Duration::from_secs(10);
/// The maximum number of clients to track. Further ones still get only their share of the instances.
const MAX_CLIENTS: usize = 4096;

/// The recent failures of one plugin version's calls, by client.
#[derive(Default)]
pub(crate) struct Breaker {
    failures: Mutex<HashMap<Client, Streak>>,
    /// Whether `failures` may have entries. It spares the calls of a healthy plugin the lock.
    has_failures: AtomicBool,
}

/// One client's consecutive failures.
struct Streak {
    count: u32,
    last_failure: Instant,
}

impl Streak {
    fn is_recent(&self) -> bool {
        self.last_failure.elapsed() < WINDOW
    }

    fn opens_breaker(&self) -> bool {
        self.count >= FAILURE_THRESHOLD && self.is_recent()
    }
}

impl Breaker {
    pub(crate) fn is_open_for(&self, client: Client) -> bool {
        self.has_failures.load(Relaxed)
            && self.failures.lock().get(&client).is_some_and(Streak::opens_breaker)
    }

    /// Whether the breaker is open for any client.
    pub(crate) fn is_open(&self) -> bool {
        self.failures.lock().values().any(Streak::opens_breaker)
    }

    /// Records a success, which ends the client's streak of failures.
    pub(crate) fn succeeded(&self, client: Client) {
        if self.has_failures.load(Relaxed) {
            self.failures.lock().remove(&client);
        }
    }

    /// Records a failure. Returns `true` if it opened the breaker.
    pub(crate) fn failed(&self, client: Client) -> bool {
        let mut failures = self.failures.lock();
        let count = match failures.get(&client) {
            Some(streak) if streak.is_recent() => streak.count.saturating_add(1),
            None if failures.len() >= MAX_CLIENTS => return false,
            _ => 1,
        };
        failures.insert(client, Streak { count, last_failure: Instant::now() });
        self.has_failures.store(true, Relaxed);
        count == FAILURE_THRESHOLD
    }

    pub(crate) fn remove_expired(&self) {
        let mut failures = self.failures.lock();
        failures.retain(|_, streak| streak.is_recent());
        self.has_failures.store(!failures.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn opens_for_one_client_until_it_succeeds() {
        let breaker = Breaker::default();
        let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|ip| Client::of(ip.parse().ok()));
        for failures in 1..=16 {
            let has_opened = breaker.failed(one);
            assert_eq!(has_opened, failures == 5, "failure {failures}");
        }
        breaker.succeeded(other);
        assert!(breaker.is_open_for(one) && !breaker.is_open_for(other));
        breaker.succeeded(one);
        assert!(!breaker.is_open());
    }

    #[tokio::test(start_paused = true)]
    async fn sporadic_failures_do_not_open_it() {
        let breaker = Breaker::default();
        for _ in 0..20 {
            assert!(!breaker.failed(Client::default()));
            tokio::time::advance(WINDOW).await;
        }
        breaker.remove_expired();
        assert!(!breaker.has_failures.load(Relaxed));
    }
}
