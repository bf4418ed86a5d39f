//! Failures of a login.

use serde::{Deserialize, Serialize};

/// A failed step of a login. The message contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LoginError {
    /// The request is malformed, expired or forged, or the provider refused the user.
    #[error("{0}")]
    Invalid(String),
    /// The provider is unreachable or misconfigured, or its response is unusable.
    #[error("{0}")]
    ProviderUnavailable(String),
}

impl LoginError {
    pub(crate) fn invalid(message: impl Into<String>) -> LoginError {
        LoginError::Invalid(message.into())
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> LoginError {
        LoginError::ProviderUnavailable(message.into())
    }
}

/// Text from an untrusted source, shortened for a message.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}

/// An OAuth error code from an untrusted source, reduced to what is safe in a message.
pub(crate) fn error_code(code: &str) -> String {
    code.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '_').take(64).collect()
}
