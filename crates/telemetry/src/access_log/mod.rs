//! Access log shared by node and agent.

mod config;
mod fields;
mod filter;

pub use config::{AccessLogConfig, HeaderLists};
pub use fields::{Field, Side};
pub use filter::{AccessLog, ms};

/// Writes an access log line at a level chosen at run time. `tracing` needs a constant level per call site.
#[macro_export]
macro_rules! access_line {
    ($level:expr, $($fields:tt)*) => {
        match $level {
            "debug" => ::tracing::debug!($($fields)*),
            "warn" => ::tracing::warn!($($fields)*),
            "error" => ::tracing::error!($($fields)*),
            _ => ::tracing::info!($($fields)*),
        }
    };
}
