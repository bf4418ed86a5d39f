//! What goes into a [`Replicator`](super::Replicator), and what comes out.

use std::net::SocketAddr;
use std::sync::Arc;

use piko_wire::NodeId;

use crate::message::{Identity, Message};
use crate::node::Status;
use crate::state::Caps;

/// How a node takes part.
pub struct Config {
    /// Its id, process and addresses, as the others are told.
    pub identity: Identity,
    /// What others may make it remember.
    pub caps: Caps,
    /// Largest message in a packet, bytes.
    pub max_packet: usize,
}

/// What happened to a member, as memberlist saw it.
#[derive(Debug, Clone)]
pub enum Event {
    /// A member is there, or there again, with this identity.
    Up(SocketAddr, Identity),
    /// memberlist has lost the member at that address.
    Down(SocketAddr),
    /// A member remembers a process with this epoch at this node's own address.
    Former(u64),
}

/// Something for the driver to do.
#[derive(Debug, Clone)]
pub enum Action {
    /// Send a packet, which may be lost.
    Send(SocketAddr, Arc<Message>),
    /// Criteria a member, on a connection, for what is newer. When its answer was taken whole,
    /// [`pulled`](super::Replicator::pulled) is to be called.
    Pull {
        /// The member's gossip address.
        from: SocketAddr,
        /// The process that is known there.
        epoch: u64,
        /// The version that is here.
        have: u64,
    },
    /// Tell people: a node's status has changed.
    Note(SocketAddr, NodeId, Status),
    /// Tell people: another node that lives, at that address, has this one's id.
    Twin(SocketAddr),
    /// Tell memberlist, and seal packets anew: this node has taken a later epoch.
    NewEpoch,
}
