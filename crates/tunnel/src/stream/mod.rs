//! One HTTP/2 stream of a tunnel: its two halves, timeouts and failure classes.
//!
//! Start with `send.rs` and `receive.rs`. The receiver checks a body's length (`length.rs`), and delays its end after
//! an outage (`body_hold.rs`). `body.rs` presents a stream as an HTTP body, and `byte_stream.rs` as bytes. `timeout.rs`
//! chooses the timeout for a response, `progress.rs` enforces it, and `classify.rs` interprets failures.

pub mod body;
mod body_hold;
pub mod byte_stream;
pub mod classify;
mod length;
pub mod progress;
pub mod receive;
pub mod send;
pub mod timeout;
