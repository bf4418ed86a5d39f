//! Go Piko's agents, which open one WebSocket per listener. `piko_yamux` makes it an ordinary tunnel session.
//!
//! `accept.rs` handles the handshake and starts the task in `tunnel.rs`. `listener.rs` keeps the listener registered
//! for the right protocols, and `drain.rs` looks for a moment at which the tunnel can close.

mod accept;
mod drain;
mod listener;
mod tunnel;

pub(super) use accept::accept;
