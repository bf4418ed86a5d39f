//! What the node provides to all calls of a plugin.
//!
//! Start with `shared`, the state of one plugin across its versions, which has its `kv` store and its `log_limit`. It
//! refers to the `environment` of all plugins, which has the cluster's `directory`, the `metrics` and the `time`.
//! `memo` is the cache of a single version.

pub(crate) mod directory;
pub(crate) mod environment;
pub(crate) mod kv;
pub(crate) mod log_limit;
pub(crate) mod memo;
pub(crate) mod metrics;
pub(crate) mod shared;
pub(crate) mod time;
