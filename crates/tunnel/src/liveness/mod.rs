//! Failure detection for the other end of a tunnel, by PING.

pub mod ping_timeout;
pub mod rtt;
pub mod suspicion;
