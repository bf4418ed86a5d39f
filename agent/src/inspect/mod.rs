//! The request inspector, which records an agent's traffic in memory and serves it on a loopback port.
//!
//! | File | Contents |
//! |---|---|
//! | `exchange.rs` | a recorded request and its response |
//! | `ring.rs` | the ring buffer of exchanges, with a memory limit |
//! | `capture.rs` | non-blocking capture of traffic |
//! | `redact.rs` | redaction of secrets |
//! | `view.rs` | JSON views of an exchange |
//! | `decompress.rs` | decompression |
//! | `messages.rs` | WebSocket message decoding |
//! | `filter.rs` | list filters |
//! | `curl.rs`, `har.rs` | export as a curl command or an HTTP Archive |
//! | `diff.rs` | comparison of two exchanges |
//! | `replay.rs` | request replay, with optional edits |
//! | `guard.rs` | access control for the port |
//! | `query.rs` | read-only queries, from the port or from nodes |
//! | `api.rs` | the HTTP server, its remaining routes and the web page |
//!
//! With the inspector disabled, a service has no [`ring::Ring`], and each request pays only for that check.

pub(crate) mod api;
pub(crate) mod capture;
mod curl;
mod decompress;
mod diff;
mod exchange;
mod filter;
mod guard;
mod har;
mod messages;
pub(crate) mod query;
mod redact;
mod replay;
pub(crate) mod ring;
mod view;
