//! The top-level configuration trait and validation errors.

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A top-level configuration: `server`, `agent` or `forward`.
pub trait ConfigSpec: Serialize + DeserializeOwned + JsonSchema + Default {
    /// Alternative key names, as `(old, new)`: `("proxy.gateway_timeout", "proxy.timeout")`.
    const ALIASES: &'static [(&'static str, &'static str)] = &[];

    /// Keys that are accepted but have no effect, each with a hint that names its replacement.
    const REMOVED: &'static [(&'static str, &'static str)] = &[];

    /// Keys that exclude each other. A flag for one of them overrides the environment variables of all.
    const ALTERNATIVES: &'static [&'static str] = &[];

    /// Checks the constraints that serde cannot, on single values and their combinations.
    fn validate(&self) -> Result<(), Invalid>;

    /// Checks the constraints that a file alone need not meet, because a flag or a variable may supply what it lacks.
    fn validate_complete(&self) -> Result<(), Invalid> {
        Ok(())
    }

    /// Warnings about settings that are valid but questionable.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

/// A configuration validation error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalid {
    /// The dotted key path.
    pub key: String,
    /// The problem and how to fix it.
    pub message: String,
}

impl Invalid {
    /// Creates an error for `key`.
    pub fn new(key: impl Into<String>, message: impl Into<String>) -> Self {
        Invalid { key: key.into(), message: message.into() }
    }
}

/// Text that cannot be parsed as the expected value type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid {expected}; write it like {examples}")]
pub struct InvalidValue {
    text: String,
    expected: &'static str,
    examples: &'static str,
}

impl InvalidValue {
    pub(crate) fn new(text: &str, expected: &'static str, examples: &'static str) -> Self {
        InvalidValue { text: text.to_owned(), expected, examples }
    }
}
