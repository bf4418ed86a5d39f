//! Configuration errors.

use std::path::PathBuf;

use piko_units::Invalid;

use crate::line_index::Position;
use crate::terminal::{escape, shown};

/// The reason a configuration was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("config: read {}: {source}", escape(&path.to_string_lossy()))]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file has invalid content.
    #[error("config: {}{}: {}", escape(&path.to_string_lossy()), position_suffix(at.as_ref()), shown(message))]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The position of the error, if it has one.
        at: Option<Position>,
        /// The key, the problem and the expected value.
        message: String,
    },
    /// A flag or an environment variable is invalid.
    #[error("config: {}: {}", escape(origin), shown(message))]
    Value {
        /// Its name as it was typed: `--proxy.timeout` or `PIKO_PROXY_TIMEOUT`.
        origin: String,
        /// The reason the value was rejected.
        message: String,
    },
    /// Validation failed, and the error cannot be attributed to a file.
    #[error("config: {}: {}", escape(&.0.key), shown(&.0.message))]
    Invalid(Invalid),
}

/// Formats a position as the suffix of a file name: `:3:5`, or an empty string.
pub(crate) fn position_suffix(at: Option<&Position>) -> String {
    at.map_or_else(String::new, |at| format!(":{at}"))
}
