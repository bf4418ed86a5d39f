//! The node's side of resumption. The node that accepts the new connection authenticates the agent. The tunnel's owner,
//! which may be another, checks the ticket.

mod accept;
mod owner;
mod relay;

pub(super) use accept::accept;
pub(super) use owner::greet;
pub(crate) use relay::serve_relayed;
