//! Authentication failures, with their message, error code and status.

use http::StatusCode;

/// The reason a request was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// Neither `Authorization` nor `x-piko-authorization` has a token.
    #[error("{}", self.message())]
    Missing,
    /// The `Authorization` scheme is not `Bearer`.
    #[error("{}", self.message())]
    Unsupported,
    /// The token is malformed, signed with another key, for another audience, or not yet valid.
    #[error("{}", self.message())]
    Invalid,
    /// The token is otherwise valid but has expired.
    #[error("{}", self.message())]
    Expired,
    /// The token is otherwise valid but has been revoked.
    #[error("{}", self.message())]
    Revoked,
    /// The tenant is unknown, not permitted by the token, or missing on a port that requires one.
    #[error("{}", self.message())]
    UnknownTenant,
    /// The verification keys have not been fetched yet, or are too stale.
    #[error("{}", self.message())]
    KeysUnavailable,
}

impl Denied {
    /// The `error` field of the JSON response. It does not reveal why a token is invalid.
    pub const fn message(self) -> &'static str {
        match self {
            Denied::Missing => "missing authorization",
            Denied::Unsupported => "unsupported auth type",
            Denied::Invalid => "invalid token",
            Denied::Expired => "expired token",
            Denied::Revoked => "revoked token",
            Denied::UnknownTenant => "unknown tenant",
            Denied::KeysUnavailable => "keys are not available",
        }
    }

    /// The stable code used in `x-piko-error`, the JSON `code` field and metric labels.
    pub const fn code(self) -> &'static str {
        match self {
            Denied::Missing => "missing_authorization",
            Denied::Unsupported => "unsupported_auth_type",
            Denied::Invalid => "invalid_token",
            Denied::Expired => "expired_token",
            Denied::Revoked => "revoked_token",
            Denied::UnknownTenant => "unknown_tenant",
            Denied::KeysUnavailable => "keys_unavailable",
        }
    }

    /// The response's status: 401, or 503 if the token is not at fault and the client should retry with it.
    pub const fn status(self) -> StatusCode {
        match self {
            Denied::KeysUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::UNAUTHORIZED,
        }
    }
}
