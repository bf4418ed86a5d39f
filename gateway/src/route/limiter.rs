//! Concurrency limits per node and per listener, with a bounded queue and load shedding.
//!
//! An overloaded service loses throughput, so it is better to reject a request quickly than to serve it too late.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::RwLock;
use piko_wire::EndpointKey;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::config::LimitsConfig;
use crate::metrics::{Metrics, ShedReason};
use piko_policy::Failure;

/// Listener limits retained before unused ones are evicted. A bound is needed because clients choose the names.
const MAX_RETAINED: usize = 1_024;

/// The limits of one node. Its methods take `own`, the `in_flight` of the listener's policy.
pub(crate) struct Limiter {
    node: Option<Arc<Limit>>,
    per_endpoint: u32,
    /// Limits of active and recently used listeners.
    listeners: RwLock<HashMap<EndpointKey, Arc<Limit>>>,
    queue: Queue,
    metrics: Arc<Metrics>,
}

/// Maximum queue length and wait time, per limit.
#[derive(Debug, Clone, Copy)]
struct Queue {
    length: usize,
    time: Duration,
}

/// One concurrency limit. The queue is FIFO: all waiters have the same timeout, so the oldest request is still as worth
/// serving as the newest.
struct Limit {
    permits: Semaphore,
    max: usize,
    waiting: AtomicUsize,
}

/// Current utilization of a limit.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Usage {
    /// `endpoint` or `node`.
    at: &'static str,
    #[serde(rename = "most")]
    max: usize,
    #[serde(rename = "at_work")]
    in_flight: usize,
    waiting: usize,
}

impl Usage {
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
pub(crate) struct Permit {
    at: [Option<Arc<Limit>>; 2],
    held: AtomicBool,
}

impl Limiter {
    pub(crate) fn new(config: LimitsConfig, metrics: Arc<Metrics>) -> Limiter {
        let queue = Queue { length: config.queue as usize, time: config.queue_timeout.into() };
        let (per_endpoint, listeners) = (config.per_endpoint, RwLock::default());
        Limiter { node: Limit::new(config.in_flight), per_endpoint, listeners, queue, metrics }
    }

    /// Acquires the listener permit, then the node permit. In this order, requests queued for a slow service hold no
    /// node permits that other services need.
    pub(crate) async fn acquire(&self, listener: &EndpointKey, own: Option<u32>) -> Result<Permit, Failure> {
        let mut permit = Permit { at: [None, None], held: AtomicBool::new(true) };
        if let Some(limit) = self.limit_for(listener, own) {
            if let Err(full) = limit.acquire(self.queue).await {
                self.metrics.proxy.shed(full.at_endpoint());
                return Err(Failure::EndpointOverloaded);
            }
            permit.at[0] = Some(limit);
        }
        if let Some(limit) = &self.node {
            if let Err(full) = limit.acquire(self.queue).await {
                self.metrics.proxy.shed(full.at_node());
                return Err(Failure::Overloaded);
            }
            permit.at[1] = Some(limit.clone());
        }
        Ok(permit)
    }

    /// Acquires both permits if that needs no waiting.
    pub(crate) fn try_acquire(&self, listener: &EndpointKey, own: Option<u32>) -> Option<Permit> {
        let mut permit = Permit { at: [None, None], held: AtomicBool::new(true) };
        for (slot, limit) in [self.limit_for(listener, own), self.node.clone()].into_iter().enumerate() {
            let Some(limit) = limit else { continue };
            limit.permits.try_acquire().ok()?.forget();
            permit.at[slot] = Some(limit);
        }
        Some(permit)
    }

    /// The utilization of the limits that apply to a listener. Creates no state for an unknown name.
    pub(crate) fn usage(&self, listener: &EndpointKey, own: Option<u32>) -> Vec<Usage> {
        let max = own.unwrap_or(self.per_endpoint) as usize;
        let idle = Usage { at: "endpoint", max, in_flight: 0, waiting: 0 };
        let known = self.listeners.read().get(listener).map(|limit| limit.usage("endpoint"));
        known
            .filter(|usage| usage.max == max)
            .or_else(|| (max > 0).then_some(idle))
            .into_iter()
            .chain(self.node.as_ref().map(|limit| limit.usage("node")))
            .collect()
    }

    /// The listener's limit, which starts anew when its size changes. Returns `None` if it has none.
    fn limit_for(&self, listener: &EndpointKey, own: Option<u32>) -> Option<Arc<Limit>> {
        let max = own.unwrap_or(self.per_endpoint);
        if let Some(limit) = self.listeners.read().get(listener).filter(|limit| limit.max == max as usize) {
            return Some(limit.clone());
        }
        let limit = Limit::new(max)?;
        let mut listeners = self.listeners.write();
        if listeners.len() >= MAX_RETAINED && listeners.len() == listeners.capacity() {
            // Evict instead of growing the map. An unreferenced limit is equivalent to a new one.
            listeners.retain(|_, limit| Arc::strong_count(limit) > 1);
        }
        let current = listeners.entry(listener.clone()).or_insert_with(|| limit.clone());
        if current.max != limit.max {
            *current = limit;
        }
        Some(current.clone())
    }
}

impl Limit {
    fn new(max: u32) -> Option<Arc<Limit>> {
        let max = (max as usize).min(Semaphore::MAX_PERMITS);
        let (permits, waiting) = (Semaphore::new(max), AtomicUsize::new(0));
        (max > 0).then(|| Arc::new(Limit { permits, max, waiting }))
    }

    /// Acquires a permit, which must be returned with [`Limit::release`].
    async fn acquire(&self, queue: Queue) -> Result<(), Full> {
        // The semaphore is fair, so this cannot overtake queued requests.
        if let Ok(permit) = self.permits.try_acquire() {
            permit.forget();
            return Ok(());
        }
        let waiting = Waiting::at(self, queue.length).ok_or(Full::Queue)?;
        // Boxed to keep the future small on the fast path.
        let permit = Box::pin(timeout(queue.time, self.permits.acquire())).await;
        drop(waiting);
        match permit {
            Ok(Ok(permit)) => {
                permit.forget();
                Ok(())
            }
            // The semaphore is never closed, so this is always the timeout.
            Ok(Err(_)) | Err(_) => Err(Full::Timeout),
        }
    }

    fn usage(&self, at: &'static str) -> Usage {
        let in_flight = self.max.saturating_sub(self.permits.available_permits());
        Usage { at, max: self.max, in_flight, waiting: self.waiting.load(Relaxed) }
    }

    fn release(&self) {
        self.permits.add_permits(1);
    }
}

/// Counts a queued request until dropped, including on cancellation.
struct Waiting<'l>(&'l AtomicUsize);

impl Waiting<'_> {
    fn at(limit: &Limit, max: usize) -> Option<Waiting<'_>> {
        let waiting = Waiting(&limit.waiting);
        // Increment before comparing, so that two requests cannot both take the last slot. Drop undoes it.
        (limit.waiting.fetch_add(1, Relaxed) < max).then_some(waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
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
        if self.held.swap(false, Relaxed) {
            self.at.iter().flatten().for_each(|limit| limit.release());
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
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
        let (a, b) = (key("a"), key("b"));
        let first = limits.acquire(&a, None).await.unwrap();
        let _second = limits.acquire(&a, None).await.unwrap();
        let (mut third, mut fourth) =
            (Box::pin(limits.acquire(&a, None)), Box::pin(limits.acquire(&a, None)));
        assert!(third.as_mut().now_or_never().is_none() && fourth.as_mut().now_or_never().is_none());
        assert_eq!(limits.acquire(&a, None).await.err(), Some(Failure::EndpointOverloaded));
        limits.acquire(&b, None).await.unwrap();
        drop(first);
        assert!(fourth.as_mut().now_or_never().is_none(), "the queue is FIFO");
        let third = third.now_or_never().unwrap().unwrap();
        assert!(limits.acquire(&a, None).now_or_never().is_none(), "queued without a permit");
        drop(fourth);
        drop(third);
        limits.acquire(&a, None).now_or_never().unwrap().unwrap();
    }

    #[test]
    fn try_acquire_takes_both_permits_or_neither() {
        let limits = limits(config(1, 0, 8));
        let node = limits.try_acquire(&key("a"), None).unwrap();
        assert!(limits.try_acquire(&key("one"), Some(1)).is_none(), "the node is full");
        drop(node);
        assert!(limits.try_acquire(&key("one"), Some(1)).is_some(), "the endpoint permit was returned");
    }

    #[tokio::test]
    async fn queued_request_times_out() {
        let limits = limits(LimitsConfig { queue_timeout: HumanDuration::millis(5), ..config(1, 0, 8) });
        let permit = limits.acquire(&key("a"), None).await.unwrap();
        assert_eq!(limits.acquire(&key("b"), None).await.err(), Some(Failure::Overloaded));
        // The timed-out request must not leak a permit or queue slot.
        permit.release();
        limits.acquire(&key("b"), None).now_or_never().unwrap().unwrap();
        drop(permit);
        let one = limits.acquire(&key("b"), None).await.unwrap();
        assert_eq!(
            limits.acquire(&key("b"), None).await.err(),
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
        let _one = limits.acquire(&key("one"), Some(1)).await.unwrap();
        assert_eq!(limits.acquire(&key("one"), Some(1)).await.err(), Some(Failure::EndpointOverloaded));
        let mut permits = Vec::new();
        for _ in 0..10 {
            permits.push(limits.acquire(&key("any"), Some(0)).await.unwrap());
        }
    }

    #[tokio::test]
    async fn node_rejection_releases_endpoint_permit() {
        let limits = limits(config(1, 1, 0));
        let permit = limits.acquire(&key("a"), None).await.unwrap();
        assert_eq!(limits.acquire(&key("b"), None).await.err(), Some(Failure::Overloaded));
        drop(permit);
        limits.acquire(&key("b"), None).await.unwrap();
    }

    /// Clients choose the names, so the map must stay bounded.
    #[tokio::test]
    async fn unused_listener_limits_are_evicted() {
        let limits = limits(config(0, 2, 0));
        let held = limits.acquire(&key("held"), None).await.unwrap();
        let _other = limits.acquire(&key("held"), None).await.unwrap();
        for n in 0..20 * MAX_RETAINED {
            limits.acquire(&key(&format!("name-{n}")), None).await.unwrap();
        }
        assert!(limits.listeners.read().len() <= 4 * MAX_RETAINED);
        assert_eq!(limits.acquire(&key("held"), None).await.err(), Some(Failure::EndpointOverloaded));
        drop(held);
    }
}
