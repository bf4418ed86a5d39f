//! A concurrency limit with a share for each tenant, and a queue that takes them in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::holdings::{Holdings, Tenant, has_room};
use super::queue::FairQueue;

/// A limit on the requests in flight, with a queue for those that exceed it.
///
/// The methods take the tenant whose share a request counts against. `None` counts against no share, unlike
/// `Some(&None)`, which is the default tenant's. Without shares, the limit is a fair semaphore.
pub struct ConcurrencyLimit {
    max: usize,
    state: Mutex<State>,
}

struct State {
    usage: Usage,
    /// The queued requests. None of them has room, so a new request that does have room overtakes only other tenants'
    /// excess.
    waiters: FairQueue<Waiter>,
    last_id: u64,
}

#[derive(Default)]
struct Usage {
    in_flight: usize,
    holdings: Holdings,
}

struct Waiter {
    id: u64,
    tenant: Option<Tenant>,
    grant: oneshot::Sender<()>,
}

/// The error for a request that found no room in the queue, or that was evicted for another tenant's.
#[derive(Debug)]
#[non_exhaustive]
pub struct QueueFull;

/// The right to keep one request in flight, which is released on drop.
pub struct Permit {
    limit: Arc<ConcurrencyLimit>,
    tenant: Option<Tenant>,
    is_held: AtomicBool,
}

/// A request in the queue. On cancellation it leaves, or returns the permit that it has just been granted.
struct Waiting<'a> {
    limit: &'a ConcurrencyLimit,
    id: u64,
    tenant: Option<&'a Tenant>,
    grant: oneshot::Receiver<()>,
}

impl ConcurrencyLimit {
    /// Creates a limit of `max` permits, for which up to `queue` requests may wait.
    pub fn new(max: usize, queue: usize) -> Arc<ConcurrencyLimit> {
        let state = State { usage: Usage::default(), waiters: FairQueue::new(queue), last_id: 0 };
        Arc::new(ConcurrencyLimit { max, state: Mutex::new(state) })
    }

    /// The number of permits.
    pub fn capacity(&self) -> usize {
        self.max
    }

    /// Returns the number of requests in flight, and the number of those that wait.
    pub fn usage(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.usage.in_flight, state.waiters.len())
    }

    /// Acquires a permit if that needs no waiting.
    pub fn try_acquire(self: Arc<Self>, tenant: Option<&Tenant>) -> Option<Permit> {
        let is_granted = self.state.lock().usage.try_add(tenant, self.max);
        if is_granted { Some(self.permit(tenant)) } else { None }
    }

    /// Waits for a permit. This is cancel safe.
    ///
    /// # Errors
    /// Fails if the queue is full.
    pub async fn acquire(self: Arc<Self>, tenant: Option<&Tenant>) -> Result<Permit, QueueFull> {
        if let Some(mut waiting) = self.enter(tenant) {
            (&mut waiting.grant).await.map_err(|_| QueueFull)?;
        }
        Ok(self.permit(tenant))
    }

    /// Puts the request in the queue, or returns `None` if it is granted a permit at once.
    fn enter<'a>(&'a self, tenant: Option<&'a Tenant>) -> Option<Waiting<'a>> {
        let state = &mut *self.state.lock();
        if state.usage.try_add(tenant, self.max) {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        let (sender, grant) = oneshot::channel();
        // An evicted waiter is dropped, which closes its channel and so fails its request.
        state.waiters.push(tenant.unwrap_or(&None), Waiter { id, tenant: tenant.cloned(), grant: sender });
        Some(Waiting { limit: self, id, tenant, grant })
    }

    fn permit(self: Arc<Self>, tenant: Option<&Tenant>) -> Permit {
        Permit { limit: self, tenant: tenant.cloned(), is_held: AtomicBool::new(true) }
    }

    fn release(&self, tenant: Option<&Tenant>) {
        let State { usage, waiters, .. } = &mut *self.state.lock();
        usage.in_flight -= 1;
        if let Some(tenant) = tenant {
            usage.holdings.remove(tenant, 1);
        }
        while !waiters.is_empty()
            && usage.in_flight < self.max
            && let Some(waiter) = waiters.pop_if(|waiter| usage.has_room(waiter.tenant.as_ref(), self.max))
        {
            usage.try_add(waiter.tenant.as_ref(), self.max);
            // Sending cannot fail, because a waiter leaves the queue before it drops its receiver.
            let _ = waiter.grant.send(());
        }
    }
}

impl Usage {
    fn has_room(&self, tenant: Option<&Tenant>, max: usize) -> bool {
        has_room(tenant.map_or(0, |tenant| self.holdings.of(tenant)), self.in_flight, max)
    }

    fn try_add(&mut self, tenant: Option<&Tenant>, max: usize) -> bool {
        if !self.has_room(tenant, max) {
            return false;
        }
        self.in_flight += 1;
        if let Some(tenant) = tenant {
            self.holdings.add(tenant, 1);
        }
        true
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.grant.is_terminated() {
            return;
        }
        self.limit.state.lock().waiters.remove(self.tenant.unwrap_or(&None), |waiter| waiter.id == self.id);
        if self.grant.try_recv().is_ok() {
            self.limit.release(self.tenant);
        }
    }
}

impl Permit {
    /// Releases the permit before it is dropped. Only the first call counts.
    pub fn release(&self) {
        if self.is_held.swap(false, Relaxed) {
            self.limit.release(self.tenant.as_ref());
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if *self.is_held.get_mut() {
            self.limit.release(self.tenant.as_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_busy_tenant_never_delays_a_quiet_one_and_no_permit_leaks() {
        let [busy, quiet]: [Tenant; 2] = ["busy", "quiet"].map(|id| id.parse().ok());
        for seed in 0..100 {
            let mut rng = StdRng::seed_from_u64(seed);
            let limit = ConcurrencyLimit::new(rng.random_range(2..20), rng.random_range(0..5));
            let mut waiting = Vec::new();
            let mut permits = Vec::new();
            for _ in 0..300 {
                match rng.random_range(0..7) {
                    0..3 => waiting.push(Box::pin(limit.clone().acquire(Some(&busy)))),
                    3 => drop(permits.pop()),
                    4 if !waiting.is_empty() => drop(waiting.remove(rng.random_range(0..waiting.len()))),
                    _ => waiting
                        .retain_mut(|wait| wait.now_or_never().map(|done| permits.extend(done)).is_none()),
                }
                assert!(limit.clone().try_acquire(Some(&quiet)).is_some(), "seed {seed}");
            }
            drop((permits, waiting));
            assert_eq!(limit.usage(), (0, 0), "seed {seed}");
        }
    }
}
