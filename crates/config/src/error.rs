//! Why a configuration is refused: where, what was given, what would be right.

use std::path::PathBuf;

use piko_units::Invalid;

use crate::lines::Place;
use crate::terminal::escape;

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("config: read {}: {source}", escape(&path.to_string_lossy()))]
    Read {
        /// The file that was asked for.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The file was read, and something in it is wrong.
    #[error("config: {}{}: {}", escape(&path.to_string_lossy()), shown(at.as_ref()), escape(message))]
    File {
        /// The file with the mistake.
        path: PathBuf,
        /// Where in it. `None` where the mistake has no one place.
        at: Option<Place>,
        /// Which key, what is wrong, what would be right.
        message: String,
    },
    /// A flag or an environment variable is wrong.
    #[error("config: {}: {}", escape(origin), escape(message))]
    Value {
        /// Its name as it was typed: `--proxy.timeout` or `PIKO_PROXY_TIMEOUT`.
        origin: String,
        /// What its type says against the value.
        message: String,
    },
    /// The whole makes no sense.
    #[error("config: {}: {}", escape(&.0.key), escape(&.0.message))]
    Invalid(Invalid),
}

/// A place as it follows the file's name: `:3:5`, or nothing.
pub(crate) fn shown(at: Option<&Place>) -> String {
    at.map_or_else(String::new, |at| format!(":{at}"))
}
