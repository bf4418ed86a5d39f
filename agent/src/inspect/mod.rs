//! The request inspector, a loopback port that shows what the `recording` module has captured. Start with `api.rs`.
//!
//! | File | Contents |
//! |---|---|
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

pub(crate) mod api;
mod curl;
mod decompress;
mod diff;
mod filter;
mod guard;
mod har;
mod messages;
pub(crate) mod query;
mod replay;
mod view;
