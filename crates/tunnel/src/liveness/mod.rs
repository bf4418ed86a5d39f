//! Failure detection for the other end of a tunnel, by PING.

pub(crate) mod heartbeat;
pub(crate) mod keepalive;
pub mod line;
pub mod ping_timeout;
pub mod rtt;
pub mod suspicion;
