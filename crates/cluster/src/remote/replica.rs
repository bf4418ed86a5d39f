//! The local copy of another node's table.

use std::collections::{BTreeSet, btree_set};
use std::ops::Bound;
use std::sync::Arc;

use piko_wire::RouteId;

use super::entry::Entry;
use crate::message::Listing;
use crate::node::RemoteNode;

/// A node's entries, ordered by route.
#[derive(Default)]
pub(crate) struct Replica {
    entries: BTreeSet<Entry>,
    /// The sum of [`Listing::distinct`] over the entries.
    upstreams: u64,
}

impl Replica {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn upstreams(&self) -> u64 {
        self.upstreams
    }

    pub(crate) fn get(&self, route: &RouteId) -> Option<&Entry> {
        self.entries.get(route)
    }

    /// The entries from `start` on, in order.
    pub(crate) fn range(&self, start: Bound<&RouteId>) -> btree_set::Range<'_, Entry> {
        self.entries.range::<RouteId, _>((start, Bound::Unbounded))
    }

    pub(crate) fn insert(&mut self, mut route: RouteId, node: Arc<RemoteNode>, listed: Listing) {
        self.share_tenant(&mut route);
        self.upstreams += u64::from(listed.distinct());
        let replaced = self.entries.replace(Entry::new(route, node, listed));
        self.subtract(replaced);
    }

    pub(crate) fn remove(&mut self, route: &RouteId) {
        let removed = self.entries.take(route);
        self.subtract(removed);
    }

    /// Consumes the table. Its memory is freed as the iterator advances.
    pub(crate) fn into_entries(self) -> btree_set::IntoIter<Entry> {
        self.entries.into_iter()
    }

    fn subtract(&mut self, entry: Option<Entry>) {
        self.upstreams -= entry.map_or(0, |entry| u64::from(entry.listed().distinct()));
    }

    /// Decoding allocates a tenant ID for each route. A tenant's entries are adjacent, so reuse that of a neighbor.
    fn share_tenant(&self, route: &mut RouteId) {
        if route.endpoint.tenant.is_none() {
            return;
        }
        let before =
            self.entries.range::<RouteId, _>((Bound::Unbounded, Bound::Excluded(&*route))).next_back();
        let after = self.range(Bound::Included(&*route)).next();
        let mut tenants = before.into_iter().chain(after).map(|entry| &entry.route().endpoint.tenant);
        let shared = tenants.find(|tenant| **tenant == route.endpoint.tenant).cloned();
        if let Some(tenant) = shared {
            route.endpoint.tenant = tenant;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn entries_share_their_tenant_id() {
        let id = "node".parse().unwrap();
        let gossip_addr = "10.0.0.1:1".parse().unwrap();
        let node = Arc::new(RemoteNode { id, epoch: 1, gossip_addr, peer_addr: String::new() });
        let mut replica = Replica::default();
        for route in ["acme/b", "acme/c", "acme/a", "acme/b", "other/a"] {
            replica.insert(
                route.parse().unwrap(),
                node.clone(),
                Listing { upstreams: 2, ..Listing::default() },
            );
        }
        let tenants =
            replica.range(Bound::Unbounded).filter_map(|entry| entry.route().endpoint.tenant.as_ref());
        let allocations: BTreeSet<_> = tenants.map(|tenant| tenant.as_str().as_ptr()).collect();
        assert_eq!((allocations.len(), replica.len(), replica.upstreams()), (2, 4, 8));
    }
}
