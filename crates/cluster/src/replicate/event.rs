//! Inputs and outputs of a [`Replicator`](super::Replicator).

use std::net::SocketAddr;
use std::sync::Arc;

use piko_wire::NodeId;

use crate::message::{Identity, Message};
use crate::node::Status;
use crate::state::Caps;

/// Replicator configuration.
pub struct Config {
    /// The identity advertised to other nodes.
    pub identity: Identity,
    /// Limits on the state kept for other nodes.
    pub caps: Caps,
    /// Maximum size of a message in a packet, in bytes.
    pub max_packet: usize,
}

/// A membership event from memberlist.
#[derive(Debug, Clone)]
pub enum Event {
    /// A member joined or came back with this identity.
    Up(SocketAddr, Identity),
    /// memberlist has lost the member at that address.
    Down(SocketAddr),
    /// A member remembers an earlier process with this epoch at the local node's address.
    PreviousEpoch(u64),
}

/// An action for the driver to perform.
#[derive(Debug, Clone)]
pub enum Action {
    /// Send a packet, which may be lost.
    Send(SocketAddr, Arc<Message>),
    /// Request newer changes from a member over a connection. Call [`pulled`](super::Replicator::pulled) once the full
    /// response has been applied.
    Pull {
        /// The member's gossip address.
        from: SocketAddr,
        /// The member's known epoch.
        epoch: u64,
        /// The local version of its table.
        have: u64,
    },
    /// Log that a node's status changed.
    StatusChanged(SocketAddr, NodeId, Status),
    /// Log that a live node at this address has the local node's ID.
    DuplicateId(SocketAddr),
    /// The local epoch advanced: update memberlist and seal packets with the new epoch.
    NewEpoch,
}
