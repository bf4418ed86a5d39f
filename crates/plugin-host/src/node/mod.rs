//! What the node provides to all calls of a plugin.

pub(crate) mod directory;
pub(crate) mod environment;
pub(crate) mod kv;
pub(crate) mod log_limit;
pub(crate) mod memo;
pub(crate) mod metrics;
pub(crate) mod shared;
pub(crate) mod time;
