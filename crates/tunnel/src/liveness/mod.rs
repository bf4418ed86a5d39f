//! The state of a connection, and failure detection by PING.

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
