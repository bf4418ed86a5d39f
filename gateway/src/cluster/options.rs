//! Cluster options and errors.

use std::net::SocketAddr;
use std::time::Duration;

use piko_cluster::Identity;

use crate::cluster::trust::ClusterKey;

/// Options for joining a cluster.
pub(crate) struct Options {
    /// This node's ID, epoch and advertised addresses.
    pub identity: Identity,
    /// The gossip listen address, TCP and UDP.
    pub bind: SocketAddr,
    /// The advertised address, if it differs from `bind`.
    pub advertise: Option<SocketAddr>,
    /// `host` or `host:port` of nodes to join.
    pub join: Vec<String>,
    /// `host` or `host:port` of a load balancer for the gossip ports of all nodes.
    pub join_balancer: Option<String>,
    /// Timeout for the initial join.
    pub join_timeout: Duration,
    /// Whether failing to join any node is an error.
    pub abort_if_join_fails: bool,
    /// The key that encrypts and authenticates gossip. Without one, gossip is plaintext.
    pub key: Option<ClusterKey>,
    /// Whether anyone may join if there is no key. Otherwise, only nodes of the same local user may.
    pub insecure: bool,
    /// Maximum number of other nodes.
    pub max_nodes: usize,
    /// Maximum number of endpoints per node.
    pub max_endpoints: usize,
    /// Interval at which membership changes are gossiped.
    pub gossip_interval: Duration,
    /// Maximum size of an outgoing UDP packet in bytes.
    pub max_packet_size: u16,
}

/// An error while starting gossip or joining the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Gossip failed to start: the port is in use, or memberlist returned an error.
    #[error("cluster.gossip.bind_addr: cannot gossip on {addr}: {message}")]
    Start {
        /// The address as configured.
        addr: SocketAddr,
        /// The system's or memberlist's error.
        message: String,
    },
    /// No node could be joined.
    #[error("cluster join: none of {addresses:?} could be joined within {within:?}: {last}")]
    Join {
        /// `cluster.join` of the configuration.
        addresses: Vec<String>,
        /// `cluster.join_timeout` of the configuration.
        within: Duration,
        /// The errors of the last attempt.
        last: String,
    },
}
