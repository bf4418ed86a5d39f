//! The state that all connections of the upstream port share.
//!
//! `port_state.rs` holds it, together with the port's options. `reloads.rs` and `cluster_size.rs` feed the two channels
//! in it that tunnels watch.

pub(super) mod cluster_size;
mod port_state;
mod reloads;

pub(crate) use port_state::{PortState, UpstreamOptions};
