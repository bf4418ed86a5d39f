//! What a node and an agent say about themselves: log, access log, metrics, traces, pages.

pub mod access_log;
pub mod log;
pub mod metrics;
pub mod page;
pub mod process;
pub mod traces;
