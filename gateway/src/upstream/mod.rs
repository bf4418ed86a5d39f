//! The upstream port, where agents open tunnels and register listeners.
//!
//! The folders are listed in the order of a tunnel's life, and each imports only from those below it.
//!
//! - `port` accepts connections, and dispatches their handshakes. Start there.
//! - `resume` moves a tunnel to a new connection, and `yamux` serves the agents of Go Piko.
//! - `handshake` has the steps that all handshakes share.
//! - `session` runs a tunnel and its lanes after the 101.
//! - `control` handles the messages on a tunnel's control stream, which register its listeners.
//! - `state` is what all connections of the port share.
//! - `inventory` lists the open tunnels.
//! - `agent` describes an authenticated agent.

mod agent;
mod control;
mod handshake;
mod inventory;
mod port;
mod resume;
mod session;
mod state;
mod timer;
mod yamux;

pub(crate) use control::siblings;
pub(crate) use inventory::{Tunnels, replaced};
pub(crate) use port::{AgentHandoff, UpstreamParts, UpstreamPort};
pub(crate) use resume::serve_relayed;
pub(crate) use state::UpstreamOptions;
