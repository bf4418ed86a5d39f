//! The state of a connection, and failure detection by PING.
//!
//! Start with `state.rs`, which has the states, and `lifecycle.rs`, which has their transitions. `line.rs` shares that
//! state machine among the connection's tasks.
//!
//! - `load.rs` and `ping_timeout.rs` supply its inputs, and `rtt.rs` publishes the round-trip time.
//! - `heartbeat.rs` keeps a slow line from looking silent.
//! - `backlog.rs` holds the requests that an outage has delayed.
//! - `delivery.rs` tracks whether an agent's last responses have arrived.

pub(crate) mod backlog;
pub mod delivery;
pub(crate) mod heartbeat;
pub mod lifecycle;
pub mod line;
pub mod load;
pub mod ping_timeout;
pub mod rtt;
pub mod state;
#[cfg(test)]
mod tests;
