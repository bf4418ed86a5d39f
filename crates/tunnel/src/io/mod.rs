//! The byte stream below a session: TCP, TLS, or WebSocket messages. `any_stream.rs` has the trait for all three.
//!
//! h2 runs on the `BufferedIo` of `write_buffer.rs`, which is built from `batch.rs`, `read_ahead.rs` and
//! `poll_budget.rs`. Below that, `metered.rs` counts the bytes. `coalesce.rs` decides when a session polls this stack.
//! `websocket.rs` and `fragments.rs` turn a WebSocket into a byte stream.

mod any_stream;
mod batch;
pub(crate) mod coalesce;
mod fragments;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod metered;
mod poll_budget;
mod read_ahead;
pub mod websocket;
pub mod write_buffer;

pub use any_stream::{BoxIo, Io, rewind, socket};
pub(crate) use metered::MeteredIo;
