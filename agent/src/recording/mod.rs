//! The in-memory recording of an agent's HTTP traffic, which the `inspect` module shows.
//!
//! Start with `capture.rs`, through which a request writes to its exchange (`exchange.rs`). `ring.rs` keeps the recent
//! exchanges within a memory limit, and `redact.rs` hides their secrets from readers.
//!
//! With the inspector disabled, a service has no [`ring::Ring`], and each request pays only for that check.

pub(crate) mod capture;
pub(crate) mod exchange;
pub(crate) mod redact;
pub(crate) mod ring;
