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

/// The last change of each tenant's owner, and the tenants that are closed to requests.
#[derive(Default)]
pub(crate) struct OwnerChanges {
    /// The highest generation in `changes`, which spares most requests the lock.
    latest: AtomicU64,
    /// The generation and the time of each tenant's last change.
    changes: RwLock<HashMap<TenantId, (u64, Instant)>>,
    /// The tenants whose requests get no upstream: see [`OwnerChanges::is_closed`].
    closed: ArcSwap<HashSet<TenantId>>,
}

impl OwnerChanges {
    /// Records that a tenant changes its owner. The caller does this before the tenants of `generation` take effect.
    pub(crate) fn record(&self, tenant: &TenantId, generation: u64) {
        self.changes.write().insert(tenant.clone(), (generation, Instant::now()));
        self.latest.fetch_max(generation, Release);
    }

    /// Replaces the set of closed tenants. The caller does this after [`OwnerChanges::record`], so that a request for a
    /// closed tenant cannot outlast its closure.
    pub(crate) fn set_closed(&self, tenants: HashSet<TenantId>) {
        self.closed.store(tenants.into());
    }

    /// Returns whether this node's entry for the endpoint's tenant is a former owner's, or was deleted together with
    /// its guard.
    pub(crate) fn is_closed(&self, endpoint: &EndpointKey) -> bool {
        endpoint.tenant.as_ref().is_some_and(|id| self.closed.load().contains(id))
    }

    /// Returns the generation for a request that starts now and has no snapshot.
    pub(crate) fn generation(&self) -> u64 {
        self.latest.load(Acquire)
    }

    /// Returns whether the endpoint's tenant is closed, or has lost its owner after the generation `since`.
    pub(crate) fn has_changed(&self, endpoint: &EndpointKey, since: u64) -> bool {
        if self.is_closed(endpoint) {
            return true;
        }
        self.generation() > since
            && self.last_change(endpoint).is_some_and(|(generation, _)| generation > since)
    }

    pub(super) fn has_changed_within(&self, endpoint: &EndpointKey, period: Duration) -> bool {
        self.last_change(endpoint).is_some_and(|(_, at)| at.elapsed() < period)
    }

    fn last_change(&self, endpoint: &EndpointKey) -> Option<(u64, Instant)> {
        self.changes.read().get(endpoint.tenant.as_ref()?).copied()
    }
}
