//! Resumption: a byte stream below HTTP/2 that outlives its connections.
//!
//! Each end keeps what it has sent until the peer acknowledges it. On a new connection, the two exchange how much they
//! have received, and send the rest again. `docs/internals/protocol.md` has the specification.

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
