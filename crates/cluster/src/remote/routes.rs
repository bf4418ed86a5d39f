//! The hash index through which requests find the nodes that serve an endpoint.

use std::hash::BuildHasher as _;
use std::net::SocketAddr;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashTable};
use piko_wire::RouteId;

use super::entry::Entry;
use crate::node::RemoteRoute;

/// A hash table resizes all at once, while requests wait. With a million routes, a shard has about a thousand.
const SHARDS: usize = 1024;

/// The entries of active nodes, by route.
pub(crate) struct Routes {
    hasher: DefaultHashBuilder,
    shards: Vec<HashTable<Slot>>,
}

/// The entries of one route, ordered by their nodes' gossip addresses. Never empty.
enum Slot {
    One(Entry),
    Many(Box<[Entry]>),
}

impl Routes {
    pub(crate) fn new() -> Routes {
        let shards = std::iter::repeat_with(HashTable::new).take(SHARDS).collect();
        Routes { hasher: DefaultHashBuilder::default(), shards }
    }

    /// The entries of a route, one per node.
    pub(crate) fn entries(&self, route: &RouteId) -> &[Entry] {
        let hash = self.hasher.hash_one(route);
        let slot = self.shards[shard_of(hash)].find(hash, |slot| slot.route() == route);
        slot.map(Slot::entries).unwrap_or_default()
    }

    pub(crate) fn contains(&self, route: &RouteId) -> bool {
        !self.entries(route).is_empty()
    }

    /// Whether requests still use this very entry.
    pub(crate) fn uses(&self, entry: &Entry) -> bool {
        self.entries(entry.route()).iter().any(|other| other.is(entry))
    }

    pub(crate) fn get(&self, route: &RouteId) -> Option<Arc<[RemoteRoute]>> {
        let entries = self.entries(route);
        (!entries.is_empty()).then(|| entries.iter().map(Entry::to_remote_route).collect())
    }

    /// Sets or removes the route's entry for the node at `addr`.
    pub(crate) fn set(&mut self, route: &RouteId, addr: SocketAddr, entry: Option<Entry>) {
        let hasher = &self.hasher;
        let hash = hasher.hash_one(route);
        let rehash = |slot: &Slot| hasher.hash_one(slot.route());
        let shard = &mut self.shards[shard_of(hash)];
        let Ok(mut found) = shard.find_entry(hash, |slot| slot.route() == route) else {
            if let Some(entry) = entry {
                shard.insert_unique(hash, Slot::One(entry), rehash);
            }
            return;
        };
        let mut entries = found.get().entries().to_vec();
        let position = entries.partition_point(|other| other.node().gossip_addr < addr);
        let is_listed = entries.get(position).is_some_and(|other| other.node().gossip_addr == addr);
        let previous = is_listed.then(|| entries.remove(position));
        if let Some(entry) = entry {
            if let Some(previous) = &previous {
                entry.inherit_load(previous);
            }
            entries.insert(position, entry);
        }
        match entries.len() {
            0 => {
                found.remove();
                if shard.len() <= shard.capacity() / 4 {
                    shard.shrink_to(2 * shard.len(), rehash);
                }
            }
            1 => *found.get_mut() = Slot::One(entries.remove(0)),
            _ => *found.get_mut() = Slot::Many(entries.into_boxed_slice()),
        }
    }
}

impl Slot {
    fn entries(&self) -> &[Entry] {
        match self {
            Slot::One(entry) => std::slice::from_ref(entry),
            Slot::Many(entries) => entries,
        }
    }

    fn route(&self) -> &RouteId {
        self.entries()[0].route()
    }
}

/// Uses the middle of the hash, because the shard uses both ends.
fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::message::Listing;
    use crate::node::RemoteNode;

    /// Lists the route on the node with this port. No upstreams removes it.
    fn set(routes: &mut Routes, route: &str, port: u16, upstreams: u32) {
        let id = "node".parse().unwrap();
        let gossip_addr = SocketAddr::from(([10, 0, 0, 1], port));
        let node = Arc::new(RemoteNode { id, epoch: 1, gossip_addr, peer_addr: String::new() });
        let route: RouteId = route.parse().unwrap();
        let entry = Entry::new(route.clone(), node, Listing { upstreams, ..Listing::default() });
        routes.set(&route, gossip_addr, (upstreams > 0).then_some(entry));
    }

    #[test]
    fn changed_listing_keeps_its_position_and_load() {
        let mut routes = Routes::new();
        let route = "a".parse::<RouteId>().unwrap();
        for port in [2, 3, 1] {
            set(&mut routes, "a", port, 1);
        }
        routes.get(&route).unwrap()[1].load.store(7, Relaxed);
        set(&mut routes, "a", 2, 5);
        set(&mut routes, "a", 3, 0);
        let row = |r: &RemoteRoute| (r.node.gossip_addr.port(), r.listed.upstreams, r.load.load(Relaxed));
        let rows: Vec<_> = routes.get(&route).unwrap().iter().map(row).collect();
        assert_eq!(rows, [(1, 1, 0), (2, 5, 7)]);
    }

    #[test]
    fn index_is_small_and_releases_its_memory() {
        assert!(size_of::<Slot>() <= 16, "{} bytes", size_of::<Slot>());
        let mut routes = Routes::new();
        for n in 0..20_000 {
            set(&mut routes, &format!("e{n}"), 1, 1);
        }
        assert!(routes.shards.iter().all(|shard| shard.len() < 2_000), "a resize must stay short");
        for n in 0..20_000 {
            set(&mut routes, &format!("e{n}"), 1, 0);
        }
        assert!(routes.shards.iter().all(|shard| shard.capacity() == 0));
    }
}
