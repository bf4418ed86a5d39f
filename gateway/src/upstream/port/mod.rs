//! The upstream port's server, and its background tasks.
//!
//! `server.rs` accepts connections and `dispatch.rs` responds to their handshakes. `rebalance.rs` sends agents to other
//! nodes while this one has more than its share.

mod dispatch;
mod rebalance;
mod server;

pub(crate) use server::{AgentHandoff, UpstreamParts, UpstreamPort};
