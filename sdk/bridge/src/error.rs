//! The error that the host language raises.

use piko_agent::AgentError;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Error {
    code: String,
    message: String,
}

impl Error {
    /// An invalid option or environment variable.
    pub(crate) fn config(name: &str, problem: impl std::fmt::Display) -> Error {
        Error { code: "invalid_config".into(), message: format!("{name}: {problem}") }
    }
}

impl From<AgentError> for Error {
    fn from(error: AgentError) -> Error {
        Error { code: error.code().into(), message: error.to_string() }
    }
}
