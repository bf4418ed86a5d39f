//! The safeguards that keep one client from failing the requests of others.
//!
//! `fairness` shares queues and limits among clients. `breaker` throttles a client whose calls keep failing. `stalled`
//! evicts the instances and buffers that wait on slow clients.

pub(crate) mod breaker;
pub(crate) mod fairness;
pub(crate) mod stalled;
