//! Keeps one client from failing the requests of others.

pub(crate) mod breaker;
pub(crate) mod fairness;
pub(crate) mod stalled;
