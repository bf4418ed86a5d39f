//! Failure detection for the other end of a tunnel, by PING.

pub(crate) mod ping_timeout;
pub mod rtt;
pub mod suspicion;
