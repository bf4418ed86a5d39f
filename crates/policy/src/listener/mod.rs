//! The policies of agents' listeners, which the node that holds the tunnel enforces.
//!
//! A policy is thus in force exactly as long as its listener, and needs no replication. The node that the client reached
//! need not know about it: it passes on the request as the client sent it.

pub(crate) mod as_sent;
pub(crate) mod guard;
