//! Remote nodes and routes, as exposed to routing and status output.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use piko_wire::NodeId;

use crate::message::{Link, Listing};

/// A node's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The node is alive and receives requests.
    Active,
    /// The node is not responding. It is remembered for an hour.
    Unreachable,
    /// The node shut down gracefully.
    Left,
}

impl Status {
    /// The name used in status output and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Active => "active",
            Status::Unreachable => "unreachable",
            Status::Left => "left",
        }
    }
}

/// Another node, as routing sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteNode {
    /// The node ID.
    pub id: NodeId,
    /// Process start time in Unix milliseconds.
    pub epoch: u64,
    /// Its gossip address, which also identifies it in link lists.
    pub gossip_addr: SocketAddr,
    /// The address that requests are forwarded to.
    pub peer_addr: String,
}

impl RemoteNode {
    /// The process's identifier in link lists. The node ID is not enough, since a restart may reuse it.
    pub fn as_link(&self) -> Link {
        (self.gossip_addr, self.epoch)
    }
}

/// A count of in-flight requests. Routing updates it, and it lives as long as its route.
pub type Load = Arc<AtomicUsize>;

/// A node with upstreams for an endpoint.
#[derive(Debug, Clone)]
pub struct RemoteRoute {
    /// The remote node.
    pub node: Arc<RemoteNode>,
    /// Its upstreams for the endpoint.
    pub listed: Listing,
    /// In-flight requests from this node on this route.
    pub load: Load,
}
