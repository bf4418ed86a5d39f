//! What every port runs on: worker threads, background tasks, the node's phase, TLS and the data directory.

pub(crate) mod address;
pub(crate) mod clock;
pub(crate) mod data_dir;
pub(crate) mod persistent;
pub(crate) mod phase;
pub(crate) mod recheck;
pub(crate) mod tasks;
pub mod tls;
pub(crate) mod watchdog;
pub mod workers;
