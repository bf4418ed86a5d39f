//! Overload, and peers that misbehave.

mod connection_limits;
mod dependency_pitfalls;
mod full_sockets;
mod hostile_agent;
mod hostile_h2;
pub(crate) mod load;
mod malformed_input;
mod overload;
mod stalls;
