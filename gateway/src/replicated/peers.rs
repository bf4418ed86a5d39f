//! The other nodes, as replication sees them.

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use http::Method;
use piko_wire::NodeId;

use crate::cluster::Table;
use crate::peer::query::{QueryError, QueryResponse, query};
use crate::route::Links;
use crate::route::target::TargetId;

/// Membership and transport. Tests replace them.
#[async_trait]
pub(crate) trait Peers: Send + Sync {
    fn local_id(&self) -> NodeId;

    /// The other nodes that are active, oldest first.
    fn active(&self) -> Vec<NodeId>;

    /// The other nodes that should be there, reachable or not, oldest first.
    fn members(&self) -> Vec<NodeId>;

    /// Whether a node is known, even if it is not active.
    fn knows(&self, node: &NodeId) -> bool;

    /// Waits for good links that are not in `known`, updates `known`, and returns their nodes.
    async fn new_links(&self, known: &mut HashSet<TargetId>) -> Vec<NodeId>;

    async fn query(&self, node: &NodeId, method: &Method, target: &str) -> Result<QueryResponse, QueryError>;
}

/// The cluster's members, reached over peer links.
pub(crate) struct LinkedPeers {
    pub(crate) table: Arc<Table>,
    pub(crate) links: Arc<Links>,
}

#[async_trait]
impl Peers for LinkedPeers {
    fn local_id(&self) -> NodeId {
        self.table.local_id()
    }

    fn active(&self) -> Vec<NodeId> {
        let mut nodes = self.table.active_remotes();
        nodes.sort_by_key(|node| node.epoch);
        nodes.iter().map(|node| node.id.clone()).collect()
    }

    fn members(&self) -> Vec<NodeId> {
        let mut nodes = self.table.other_members();
        nodes.sort_by_key(|node| node.identity.epoch);
        nodes.into_iter().map(|node| node.identity.id).collect()
    }

    fn knows(&self, node: &NodeId) -> bool {
        self.table.knows(node)
    }

    async fn new_links(&self, known: &mut HashSet<TargetId>) -> Vec<NodeId> {
        let mut changes = self.links.subscribe();
        loop {
            let nodes = self.table.active_remotes();
            let good: Vec<_> =
                nodes.iter().filter_map(|node| Some((self.links.good(node)?.id(), &node.id))).collect();
            let new: Vec<_> =
                good.iter().filter(|(link, _)| !known.contains(link)).map(|(_, id)| (*id).clone()).collect();
            *known = good.iter().map(|(link, _)| *link).collect();
            if !new.is_empty() {
                return new;
            }
            // Cannot fail: `links` holds the sender.
            let _ = changes.changed().await;
        }
    }

    async fn query(&self, node: &NodeId, method: &Method, target: &str) -> Result<QueryResponse, QueryError> {
        query(&self.links, node, method, target).await
    }
}
