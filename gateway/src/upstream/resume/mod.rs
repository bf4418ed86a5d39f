//! The node's side of resumption, which continues a tunnel on a new connection.
//!
//! The node that accepts the connection authenticates the agent (`accept.rs`). The tunnel's owner checks the ticket
//! (`owner.rs`). If those are different nodes, `relay.rs` carries the connection between them.

mod accept;
mod owner;
mod relay;

pub(super) use accept::accept;
pub(super) use owner::greet;
pub(crate) use relay::serve_relayed;
