//! The memory that the replay buffers of a process share.

use std::sync::atomic::AtomicUsize;

/// The bytes in the replay buffers of one node or agent. [`REPLAY_BUDGET`](crate::limits::REPLAY_BUDGET) bounds them.
#[derive(Debug, Default)]
pub struct ReplayBudget(pub(crate) AtomicUsize);
