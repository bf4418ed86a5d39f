//! The last hop of a stream, from the agent to the service.
//!
//! `tunnel/accept.rs` hands each stream to `http/`, `tcp.rs` or `udp.rs`, together with its listener's `Service`. Start
//! with `http/mod.rs`. `health.rs` checks the services in the background.

pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod tcp;
pub(crate) mod udp;
