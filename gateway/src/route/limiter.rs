//! Concurrency limits per node and per listener, with a bounded queue and load shedding.
//!
//! An overloaded service loses throughput, so it is better to reject a request quickly than to serve it too late.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::RwLock;
use piko_policy::share::{self, ConcurrencyLimit, Tenant};
use piko_wire::EndpointKey;
use serde::Serialize;
use tokio::time::timeout;

use crate::config::LimitsConfig;
use crate::metrics::{Metrics, ShedReason};
use piko_policy::Failure;

/// The number of listener limits that are retained before unused ones are evicted. A bound is needed because clients
/// choose the names.
const MAX_RETAINED: usize = 1_024;

/// The concurrency limits of one node.
///
/// In its methods, `own` is the `in_flight` setting of the listener's policy, which overrides the default. `tenant` is
/// the tenant whose share of the node's limit applies.
pub(crate) struct Limiter {
    node: Option<Arc<ConcurrencyLimit>>,
    per_endpoint: u32,
    /// The limits of the active and recently used listeners.
    listeners: RwLock<HashMap<EndpointKey, Arc<ConcurrencyLimit>>>,
    queue: Queue,
    metrics: Arc<Metrics>,
}

/// The maximum length and waiting time of each limit's queue.
#[derive(Debug, Clone, Copy)]
struct Queue {
    length: usize,
    time: Duration,
}

/// The current utilization of a limit.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Usage {
    /// The scope of the limit: `endpoint` or `node`.
    at: &'static str,
    #[serde(rename = "most")]
    max: usize,
    #[serde(rename = "at_work")]
    in_flight: usize,
    waiting: usize,
}

impl Usage {
    fn of(limit: &ConcurrencyLimit, at: &'static str) -> Usage {
        let (in_flight, waiting) = limit.usage();
        Usage { at, max: limit.capacity(), in_flight, waiting }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.in_flight >= self.max
    }
}

/// The reason that no permit was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Full {
    /// The queue is full.
    Queue,
    /// The wait timed out.
    Timeout,
}

/// A request's listener and node permits, released on drop.
pub(crate) struct Permit([Option<share::Permit>; 2]);

impl Limiter {
    pub(crate) fn new(config: LimitsConfig, metrics: Arc<Metrics>) -> Limiter {
        let queue = Queue { length: config.queue as usize, time: config.queue_timeout.into() };
        Limiter {
            node: queue.limit(config.in_flight),
            per_endpoint: config.per_endpoint,
            listeners: RwLock::default(),
            queue,
            metrics,
        }
    }

    /// Acquires the listener permit, then the node permit. In this order, requests queued for a slow service hold no
    /// node permits that other services need.
    pub(crate) async fn acquire(
        &self,
        listener: &EndpointKey,
        own: Option<u32>,
        tenant: Option<&Tenant>,
    ) -> Result<Permit, Failure> {
        let at_listener = self.queue.wait(self.limit_for(listener, own), None).await.map_err(|full| {
            self.metrics.proxy.shed(full.at_endpoint());
            Failure::EndpointOverloaded
        })?;
        let at_node = self.queue.wait(self.node.clone(), tenant).await.map_err(|full| {
            self.metrics.proxy.shed(full.at_node());
            Failure::Overloaded
        })?;
        Ok(Permit([at_listener, at_node]))
    }

    /// Acquires both permits if that needs no waiting.
    pub(crate) fn try_acquire(
        &self,
        listener: &EndpointKey,
        own: Option<u32>,
        tenant: Option<&Tenant>,
    ) -> Option<Permit> {
        let at_listener = match self.limit_for(listener, own) {
            Some(limit) => Some(limit.try_acquire(None)?),
            None => None,
        };
        let at_node = match self.node.clone() {
            Some(limit) => Some(limit.try_acquire(tenant)?),
            None => None,
        };
        Some(Permit([at_listener, at_node]))
    }

    /// Returns the utilization of the limits that apply to a listener. It creates no state for an unknown name.
    pub(crate) fn usage(&self, listener: &EndpointKey, own: Option<u32>) -> Vec<Usage> {
        let max = own.unwrap_or(self.per_endpoint) as usize;
        let known = self.listeners.read().get(listener).map(|limit| Usage::of(limit, "endpoint"));
        let at_listener = match known {
            Some(usage) if usage.max == max => Some(usage),
            _ if max > 0 => Some(Usage { at: "endpoint", max, in_flight: 0, waiting: 0 }),
            _ => None,
        };
        let at_node = self.node.as_ref().map(|limit| Usage::of(limit, "node"));
        at_listener.into_iter().chain(at_node).collect()
    }

    /// Returns the listener's limit, or `None` if it is unlimited. A limit starts anew when its size changes.
    fn limit_for(&self, listener: &EndpointKey, own: Option<u32>) -> Option<Arc<ConcurrencyLimit>> {
        let max = own.unwrap_or(self.per_endpoint);
        if let Some(limit) = self.listeners.read().get(listener)
            && limit.capacity() == max as usize
        {
            return Some(limit.clone());
        }

        let limit = self.queue.limit(max)?;
        let mut listeners = self.listeners.write();
        if listeners.len() >= MAX_RETAINED && listeners.len() == listeners.capacity() {
            // Evict instead of growing the map. An unreferenced limit is equivalent to a new one.
            listeners.retain(|_, limit| Arc::strong_count(limit) > 1);
        }
        let current = listeners.entry(listener.clone()).or_insert_with(|| limit.clone());
        if current.capacity() != limit.capacity() {
            *current = limit;
        }
        Some(current.clone())
    }
}

impl Queue {
    /// Creates a limit with this queue. Returns `None` if `max` is 0, which means unlimited.
    fn limit(self, max: u32) -> Option<Arc<ConcurrencyLimit>> {
        (max > 0).then(|| ConcurrencyLimit::new(max as usize, self.length))
    }

    /// Waits for a permit, unless there is no limit. A tenant's requests wait in FIFO order: all have the same timeout,
    /// so the oldest is still as worth serving as the newest.
    async fn wait(
        self,
        limit: Option<Arc<ConcurrencyLimit>>,
        tenant: Option<&Tenant>,
    ) -> Result<Option<share::Permit>, Full> {
        let Some(limit) = limit else { return Ok(None) };
        match timeout(self.time, limit.acquire(tenant)).await {
            Ok(Ok(permit)) => Ok(Some(permit)),
            Ok(Err(_)) => Err(Full::Queue),
            Err(_) => Err(Full::Timeout),
        }
    }
}

impl Full {
    fn at_node(self) -> ShedReason {
        match self {
            Full::Queue => ShedReason::NodeQueueFull,
            Full::Timeout => ShedReason::NodeQueueTimeout,
        }
    }

    fn at_endpoint(self) -> ShedReason {
        match self {
            Full::Queue => ShedReason::EndpointQueueFull,
            Full::Timeout => ShedReason::EndpointQueueTimeout,
        }
    }
}

impl Permit {
    /// Releases the permits early for a long-lived stream. An idle WebSocket would otherwise hold them for days.
    pub(crate) fn release(&self) {
        for permit in self.0.iter().flatten() {
            permit.release();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use futures_util::FutureExt as _;
    use piko_units::HumanDuration;

    use super::*;

    fn limits(config: LimitsConfig) -> Limiter {
        Limiter::new(config, Arc::new(Metrics::new(0)))
    }

    /// Uses a queue timeout that a passing test never reaches.
    fn config(in_flight: u32, per_endpoint: u32, queue: u32) -> LimitsConfig {
        let queue_timeout = HumanDuration::secs(600);
        LimitsConfig { in_flight, per_endpoint, queue, queue_timeout, ..LimitsConfig::default() }
    }

    fn key(name: &str) -> EndpointKey {
        name.parse().unwrap()
    }

    #[tokio::test]
    async fn queue_is_fifo_and_sheds_when_full() {
        let limits = limits(config(0, 2, 2));
        let a = key("a");
        let b = key("b");
        let first = limits.acquire(&a, None, None).await.unwrap();
        let _second = limits.acquire(&a, None, None).await.unwrap();
        let mut third = Box::pin(limits.acquire(&a, None, None));
        let mut fourth = Box::pin(limits.acquire(&a, None, None));
        assert!(third.as_mut().now_or_never().is_none() && fourth.as_mut().now_or_never().is_none());
        assert_eq!(limits.acquire(&a, None, None).await.err(), Some(Failure::EndpointOverloaded));
        limits.acquire(&b, None, None).await.unwrap();
        drop(first);
        assert!(fourth.as_mut().now_or_never().is_none(), "the queue is FIFO");
        let third = third.now_or_never().unwrap().unwrap();
        assert!(limits.acquire(&a, None, None).now_or_never().is_none(), "queued without a permit");
        drop(fourth);
        drop(third);
        limits.acquire(&a, None, None).now_or_never().unwrap().unwrap();
    }

    #[test]
    fn try_acquire_takes_both_permits_or_neither() {
        let limits = limits(config(1, 0, 8));
        let node = limits.try_acquire(&key("a"), None, None).unwrap();
        assert!(limits.try_acquire(&key("one"), Some(1), None).is_none(), "the node is full");
        drop(node);
        assert!(limits.try_acquire(&key("one"), Some(1), None).is_some(), "the endpoint permit was returned");
    }

    #[tokio::test]
    async fn queued_request_times_out() {
        let limits = limits(LimitsConfig { queue_timeout: HumanDuration::millis(5), ..config(1, 0, 8) });
        let permit = limits.acquire(&key("a"), None, None).await.unwrap();
        assert_eq!(limits.acquire(&key("b"), None, None).await.err(), Some(Failure::Overloaded));
        // The timed-out request must not leak a permit or queue slot.
        permit.release();
        limits.acquire(&key("b"), None, None).now_or_never().unwrap().unwrap();
        drop(permit);
        let one = limits.acquire(&key("b"), None, None).await.unwrap();
        assert_eq!(
            limits.acquire(&key("b"), None, None).await.err(),
            Some(Failure::Overloaded),
            "a permit is released only once"
        );
        let usage = limits.usage(&key("b"), None);
        assert!(usage.len() == 1 && usage[0].at == "node" && usage[0].in_flight == 1 && usage[0].is_full());
        drop(one);
    }

    #[tokio::test]
    async fn endpoint_overrides_default_limit() {
        let limits = limits(config(0, 2, 0));
        let _one = limits.acquire(&key("one"), Some(1), None).await.unwrap();
        assert_eq!(limits.acquire(&key("one"), Some(1), None).await.err(), Some(Failure::EndpointOverloaded));
        let mut permits = Vec::new();
        for _ in 0..10 {
            permits.push(limits.acquire(&key("any"), Some(0), None).await.unwrap());
        }
    }

    #[tokio::test]
    async fn node_rejection_releases_endpoint_permit() {
        let limits = limits(config(1, 1, 0));
        let permit = limits.acquire(&key("a"), None, None).await.unwrap();
        assert_eq!(limits.acquire(&key("b"), None, None).await.err(), Some(Failure::Overloaded));
        drop(permit);
        limits.acquire(&key("b"), None, None).await.unwrap();
    }

    /// Clients choose the names, so the map must stay bounded.
    #[tokio::test]
    async fn unused_listener_limits_are_evicted() {
        let limits = limits(config(0, 2, 0));
        let held = limits.acquire(&key("held"), None, None).await.unwrap();
        let _other = limits.acquire(&key("held"), None, None).await.unwrap();
        for n in 0..20 * MAX_RETAINED {
            limits.acquire(&key(&format!("name-{n}")), None, None).await.unwrap();
        }
        assert!(limits.listeners.read().len() <= 4 * MAX_RETAINED);
        assert_eq!(limits.acquire(&key("held"), None, None).await.err(), Some(Failure::EndpointOverloaded));
        drop(held);
    }
}
