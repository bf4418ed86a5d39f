//! The policies of agents' listeners, which the node that holds the tunnel enforces.
//!
//! A policy is thus in force exactly as long as its listener, and needs no replication. The node that the client
//! reached need not know about it, because that node passes on the request as the client sent it.
//!
//! Start with `guard.rs`, which compiles and checks a policy. `as_sent.rs` carries the original request between nodes.

pub(crate) mod as_sent;
pub(crate) mod guard;
