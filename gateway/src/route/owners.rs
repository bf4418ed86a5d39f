//! The tenants that have been deleted or replaced while this node runs.
//!
//! Routes name only a tenant's ID. A request that waits or is retried could therefore reach the next owner of the ID,
//! so the router checks [`OwnerChanges::has_changed`] after each selection.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use piko_wire::{EndpointKey, TenantId};
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct OwnerChanges {
    /// The highest generation in `changes`, which spares most requests the lock.
    latest: AtomicU64,
    changes: RwLock<HashMap<TenantId, (u64, Instant)>>,
    closed: ArcSwap<HashSet<TenantId>>,
}

impl OwnerChanges {
    /// Records a change, before the tenants of `generation` take effect.
    pub(crate) fn record(&self, tenant: &TenantId, generation: u64) {
        self.changes.write().insert(tenant.clone(), (generation, Instant::now()));
        self.latest.fetch_max(generation, Release);
    }

    /// Call it after [`OwnerChanges::record`], so that a request for a closed tenant cannot outlast its closure.
    pub(crate) fn set_closed(&self, tenants: HashSet<TenantId>) {
        self.closed.store(tenants.into());
    }

    /// Whether this node's entry for the endpoint's tenant is a former owner's, or was deleted together with its guard.
    pub(crate) fn is_closed(&self, endpoint: &EndpointKey) -> bool {
        endpoint.tenant.as_ref().is_some_and(|id| self.closed.load().contains(id))
    }

    /// The generation of a request that starts now, and has no snapshot.
    pub(crate) fn generation(&self) -> u64 {
        self.latest.load(Acquire)
    }

    /// Whether the endpoint's tenant has lost its owner since a generation.
    pub(crate) fn has_changed(&self, endpoint: &EndpointKey, since: u64) -> bool {
        self.is_closed(endpoint)
            || self.generation() > since
                && self.last_change(endpoint).is_some_and(|(generation, _)| generation > since)
    }

    pub(super) fn has_changed_within(&self, endpoint: &EndpointKey, period: Duration) -> bool {
        self.last_change(endpoint).is_some_and(|(_, at)| at.elapsed() < period)
    }

    fn last_change(&self, endpoint: &EndpointKey) -> Option<(u64, Instant)> {
        self.changes.read().get(endpoint.tenant.as_ref()?).copied()
    }
}
