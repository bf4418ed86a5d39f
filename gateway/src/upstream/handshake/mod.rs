//! The parts from which the handshakes on the upstream port are built.
//!
//! `pacing.rs` decides when a handshake may start. `steps.rs` authenticates the agent, counts its connection and
//! unwraps it after the 101. `park.rs` keeps a connection that has reached the wrong node.

pub(super) mod pacing;
pub(super) mod park;
mod steps;

pub(crate) use steps::{
    Rejection, authenticate, count_connection, into_tunnel_io, refuse_if_draining, verify,
};
