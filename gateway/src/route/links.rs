//! The live links to other nodes, as seen by routing. `peer/dial.rs` establishes and registers them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::RwLock;
use piko_tunnel::liveness::state::Role;
use piko_wire::NodeId;
use tokio::sync::watch;

use super::target::Target;
use crate::cluster::{self, RemoteNode, Table};

struct Link {
    node: Arc<RemoteNode>,
    target: Arc<Target>,
    /// A ping is overdue. Requests take another path if there is one.
    suspected: Arc<AtomicBool>,
}

/// The live links, keyed by process, since a restarted node may reuse its ID.
pub(crate) struct Links {
    live: RwLock<HashMap<cluster::Link, Link>>,
    table: Arc<Table>,
    changes: watch::Sender<u64>,
}

impl Links {
    /// Creates an empty set. Each change is reported to `table`, and through it to the cluster.
    pub(crate) fn new(table: Arc<Table>) -> Arc<Self> {
        Arc::new(Links { live: RwLock::default(), table, changes: watch::Sender::new(0) })
    }

    /// Makes a link available to the router until the entry is dropped.
    pub(crate) fn register(&self, node: Arc<RemoteNode>, target: Arc<Target>) -> Entry<'_> {
        let suspected = Arc::<AtomicBool>::default();
        let link = Link { node: node.clone(), target: target.clone(), suspected: suspected.clone() };
        self.live.write().insert(node.as_link(), link);
        let entry = Entry { links: self, node, target, suspected };
        entry.set_good(true);
        entry
    }

    /// Returns the live link to a node.
    pub(crate) fn target(&self, node: &RemoteNode) -> Option<Arc<Target>> {
        self.live.read().get(&node.as_link()).map(|link| link.target.clone())
    }

    /// Returns the live link to a node, unless it is suspect.
    pub(crate) fn good(&self, node: &RemoteNode) -> Option<Arc<Target>> {
        let live = self.live.read();
        live.get(&node.as_link()).filter(|link| link.is_good()).map(|link| link.target.clone())
    }

    /// Returns the live link to the node with this ID, and whether it is healthy. If two processes share the ID, it
    /// prefers a healthy link, then the older process, since the newer cannot join while that runs.
    pub(crate) fn by_id(&self, id: &NodeId) -> Option<(Arc<Target>, bool)> {
        let live = self.live.read();
        let all = live.values().filter(|link| link.node.id == *id);
        let link = all.min_by_key(|link| (!link.is_good(), link.node.epoch))?;
        Some((link.target.clone(), link.is_good()))
    }

    /// Returns the nodes that have a live link.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.live.read().values().map(|link| link.node.id.clone()).collect()
    }

    /// Returns the cluster that the links belong to.
    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    /// Returns whether the node belongs to the cluster, with or without a link.
    pub(crate) fn is_member(&self, id: &NodeId) -> bool {
        self.table.knows(id)
    }

    /// Subscribes to a counter that increments on each change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

impl Link {
    fn is_good(&self) -> bool {
        !self.suspected.load(Relaxed)
    }
}

/// A link's registration. Dropping it removes the link, also on cancellation.
pub(crate) struct Entry<'a> {
    links: &'a Links,
    node: Arc<RemoteNode>,
    target: Arc<Target>,
    suspected: Arc<AtomicBool>,
}

impl Entry<'_> {
    /// Marks the link as healthy or suspect, and notifies routing and the cluster.
    pub(crate) fn set_good(&self, good: bool) {
        self.suspected.store(!good, Relaxed);
        self.links.table.set_link(self.node.as_link(), good);
        self.links.changes.send_modify(|n| *n += 1);
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.target.line().advance(Role::Retired);
        let mut live = self.links.live.write();
        let key = self.node.as_link();
        // A newer link to the same process may have replaced this one.
        if live.get(&key).is_some_and(|link| link.target.id() == self.target.id()) {
            live.remove(&key);
            // Unlock first: subscribers read the map.
            drop(live);
            self.set_good(false);
        }
    }
}
