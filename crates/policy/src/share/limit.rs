//! A concurrency limit with a share for each tenant, and a queue that takes them in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::holdings::{Holdings, Tenant, has_room};
use super::queue::FairQueue;

/// Its methods take the tenant whose share a request counts against. Without one, it is a fair semaphore.
pub struct ConcurrencyLimit {
    max: usize,
    state: Mutex<State>,
}

struct State {
    usage: Usage,
    /// None of them has room, so a request that has overtakes only other tenants' excess.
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

/// The queue had no room for the request, or has evicted it for another tenant's.
#[derive(Debug)]
#[non_exhaustive]
pub struct QueueFull;

/// Released on drop.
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
    /// `queue` is the maximum number of waiting requests.
    pub fn new(max: usize, queue: usize) -> Arc<ConcurrencyLimit> {
        let state = State { usage: Usage::default(), waiters: FairQueue::new(queue), last_id: 0 };
        Arc::new(ConcurrencyLimit { max, state: Mutex::new(state) })
    }

    /// The number of permits.
    pub fn capacity(&self) -> usize {
        self.max
    }

    /// The requests that are in flight, and that wait.
    pub fn usage(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.usage.in_flight, state.waiters.len())
    }

    /// Acquires a permit if that needs no waiting.
    pub fn try_acquire(self: Arc<Self>, tenant: Option<&Tenant>) -> Option<Permit> {
        let is_granted = self.state.lock().usage.try_add(tenant, self.max);
        is_granted.then(|| self.permit(tenant))
    }

    /// Waits for a permit. Cancel safe.
    ///
    /// # Errors
    /// If the queue is full.
    pub async fn acquire(self: Arc<Self>, tenant: Option<&Tenant>) -> Result<Permit, QueueFull> {
        if let Some(mut waiting) = self.enter(tenant) {
            (&mut waiting.grant).await.map_err(|_| QueueFull)?;
        }
        Ok(self.permit(tenant))
    }

    /// Returns `None` if the request is granted at once.
    fn enter<'a>(&'a self, tenant: Option<&'a Tenant>) -> Option<Waiting<'a>> {
        let state = &mut *self.state.lock();
        if state.usage.try_add(tenant, self.max) {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        let (sender, grant) = oneshot::channel();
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
            // Cannot fail: a waiter leaves the queue before it drops its receiver.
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
    /// Releases it early. Only the first call counts.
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
    use rand::{Rng as _, SeedableRng as _};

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
