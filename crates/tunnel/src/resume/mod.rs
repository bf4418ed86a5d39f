//! Resumption: a byte stream below HTTP/2 that outlives its connections.
//!
//! Each end keeps what it has sent until the peer acknowledges it. On a new connection, the two exchange how much they
//! have received, and send the rest again. `docs/internals/protocol.md` has the specification.
//!
//! Start with `machine.rs`, which frames the stream in the records of `record.rs` and keeps it in the buffer of
//! `replay.rs`. `stream.rs` runs that on a connection, and `handshake.rs` has the messages that set one up.

pub mod handshake;
mod machine;
mod record;
mod replay;
#[cfg(any(test, fuzzing))]
pub(crate) mod simulation;
mod stream;

pub use machine::{Offsets, ResumeError};
pub use stream::ResumeHandle;

pub use crate::replay_budget::ReplayBudget;
