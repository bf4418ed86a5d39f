//! One endpoint in another node's table.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

use piko_wire::RouteId;

use crate::message::{Listing, MAX_AGENTS};
use crate::node::{Load, RemoteNode, RemoteRoute};

/// A node's listing of a route. Cheap to clone, and compared by route alone.
#[derive(Clone)]
pub(crate) struct Entry(Arc<Inner>);

struct Inner {
    route: RouteId,
    node: Arc<RemoteNode>,
    listed: PackedListing,
    /// Allocated by the first lookup, since a node forwards to few of the endpoints that it knows.
    load: OnceLock<Load>,
}

/// A [`Listing`] that takes 16 bytes instead of 44 if it has at most two agents.
enum PackedListing {
    Inline { upstreams: u16, out: u16, duplicates: u16, priority: u8, agents: [u32; 2] },
    Boxed(Box<Listing>),
}

impl Entry {
    pub(super) fn new(route: RouteId, node: Arc<RemoteNode>, listed: Listing) -> Entry {
        Entry(Arc::new(Inner { route, node, listed: PackedListing::new(listed), load: OnceLock::new() }))
    }

    pub(crate) fn route(&self) -> &RouteId {
        &self.0.route
    }

    pub(crate) fn listed(&self) -> Listing {
        self.0.listed.unpack()
    }

    pub(super) fn node(&self) -> &RemoteNode {
        &self.0.node
    }

    /// Whether both are clones of one entry.
    pub(super) fn is(&self, other: &Entry) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Takes over the count of in-flight requests from the entry that this one replaces.
    pub(super) fn inherit_load(&self, previous: &Entry) {
        if let Some(load) = previous.0.load.get()
            && self.node() == previous.node()
        {
            self.0.load.get_or_init(|| load.clone());
        }
    }

    pub(super) fn to_remote_route(&self) -> RemoteRoute {
        let load = self.0.load.get_or_init(Load::default).clone();
        RemoteRoute { node: self.0.node.clone(), listed: self.listed(), load }
    }
}

impl Borrow<RouteId> for Entry {
    fn borrow(&self) -> &RouteId {
        self.route()
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.route() == other.route()
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Entry) -> Ordering {
        self.route().cmp(other.route())
    }
}

impl PackedListing {
    fn new(listed: Listing) -> PackedListing {
        let Listing { upstreams, out, agents: [first, second, rest @ ..], priority, duplicates } = listed;
        match (u16::try_from(upstreams), u16::try_from(out)) {
            (Ok(upstreams), Ok(out)) if rest.iter().all(|key| *key == 0) => {
                PackedListing::Inline { upstreams, out, duplicates, priority, agents: [first, second] }
            }
            _ => PackedListing::Boxed(Box::new(listed)),
        }
    }

    fn unpack(&self) -> Listing {
        match self {
            &PackedListing::Inline { upstreams, out, duplicates, priority, agents: inline } => {
                let mut agents = [0; MAX_AGENTS];
                agents[..inline.len()].copy_from_slice(&inline);
                Listing { upstreams: upstreams.into(), out: out.into(), agents, priority, duplicates }
            }
            PackedListing::Boxed(listed) => **listed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// docs/operate/sizing.md depends on these sizes.
    #[test]
    fn entry_stays_small() {
        assert_eq!(size_of::<Entry>(), size_of::<usize>());
        assert!(size_of::<Inner>() <= 80, "{} bytes", size_of::<Inner>());
    }

    #[test]
    fn packing_is_lossless() {
        let agents = [7, 8, 0, 0, 0, 0, 0, 0];
        let usual = Listing { upstreams: 3, out: 1, agents, priority: 4, duplicates: 2 };
        assert!(matches!(PackedListing::new(usual), PackedListing::Inline { .. }));
        for listed in [
            usual,
            Listing { upstreams: 1 << 16, ..usual },
            Listing { out: 1 << 16, ..usual },
            Listing { agents: [0, 0, 0, 0, 0, 0, 0, 9], ..usual },
        ] {
            assert_eq!(PackedListing::new(listed).unpack(), listed);
        }
    }
}
