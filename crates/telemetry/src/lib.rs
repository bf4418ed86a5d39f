//! Observability shared by node and agent: logs, access logs, metrics, traces and web page assets.

pub mod access_log;
pub mod log;
pub mod metrics;
pub mod page;
pub mod process;
pub mod traces;
