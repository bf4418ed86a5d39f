//! Errors that keep an agent or a forwarder from running.
//!
//! Start with [`AgentError`]. `dial.rs` has the errors of one connection attempt, and `hint.rs` the advice that their
//! messages end with.

pub(crate) mod dial;
pub(crate) mod hint;

use std::time::Duration;

use piko_net::port::is_transient;
use piko_net::tls::TlsError;
use piko_tunnel::SessionError;
use piko_tunnel::control::NOT_PERMITTED;
use piko_units::Invalid;
use piko_wire::EndpointId;

pub use dial::DialError;
use dial::duplicate_io;

/// The reason an agent or a forwarder cannot run.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The configuration has no listener, so there is nothing to serve.
    #[error(
        "no listeners configured; set --endpoints my-endpoint/localhost:4000, or `listeners` in the file"
    )]
    NoListeners,
    /// The configuration has no port, so there is nothing to forward.
    #[error("no ports configured; set `ports` in the file, or use `piko forward tcp ADDR ENDPOINT`")]
    NoPorts,
    /// The configuration is invalid.
    #[error("{}: {}", .0.key, .0.message)]
    Config(Invalid),
    /// The service address is invalid.
    #[error("{0} is not a valid service address")]
    Service(String),
    /// The token file cannot be read.
    #[error("connect.token_file: {0}")]
    TokenFile(#[source] std::io::Error),
    /// TLS to the cluster cannot be set up.
    #[error("connect.tls: {0}")]
    Tls(#[from] TlsError),
    /// TLS to a service cannot be set up.
    #[error("tls of the listener on {endpoint}: {source}")]
    ServiceTls {
        /// The listener's endpoint.
        endpoint: String,
        /// The underlying error, which names the file.
        source: TlsError,
    },
    /// A local port cannot be bound.
    #[error("{key}: cannot listen on {addr}: {source}")]
    Bind {
        /// The configuration key of the address.
        key: String,
        /// The address as configured.
        addr: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A worker thread cannot be started.
    #[error("cannot start a worker thread: {0}")]
    Threads(#[source] std::io::Error),
    /// No node was reachable, or none accepted the agent.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The tunnel could not be established, or closed unexpectedly.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The node refused a listener.
    #[error("listener refused: {message} ({code})")]
    Refused {
        /// The node's error code.
        code: String,
        /// The node's error message.
        message: String,
    },
    /// The first connection was not established in time.
    #[error("not connected within {within:?}: {last}")]
    ConnectTimeout {
        /// The configured `connect.timeout`.
        within: Duration,
        /// The error of the last attempt.
        last: String,
    },
    /// The token provider failed.
    #[error("token provider: {0}")]
    TokenProvider(String),
    /// The agent already has a listener on the endpoint.
    #[error("already listening on {0}; close that listener first")]
    DuplicateListener(EndpointId),
    /// The agent was shut down, or the listener was removed before a node confirmed it.
    #[error("the agent or the listener is closed")]
    Closed,
}

impl AgentError {
    /// Returns a stable code for programs. It is either the node's own, such as `invalid_token` or
    /// `endpoint_not_permitted`, one of [`DialError::code`], or `invalid_config`, `bind_failed`, `thread_failed`,
    /// `tunnel_failed`, `connect_timeout`, `token_provider_failed`, `duplicate_listener` or `closed`.
    pub fn code(&self) -> &str {
        match self {
            AgentError::NoListeners
            | AgentError::NoPorts
            | AgentError::Config(_)
            | AgentError::Service(_)
            | AgentError::TokenFile(_)
            | AgentError::Tls(_)
            | AgentError::ServiceTls { .. } => "invalid_config",
            AgentError::Bind { .. } => "bind_failed",
            AgentError::Threads(_) => "thread_failed",
            AgentError::Dial(error) => error.code(),
            AgentError::Session(_) => "tunnel_failed",
            AgentError::Refused { code, .. } => code,
            AgentError::ConnectTimeout { .. } => "connect_timeout",
            AgentError::TokenProvider(_) => "token_provider_failed",
            AgentError::DuplicateListener(_) => "duplicate_listener",
            AgentError::Closed => "closed",
        }
    }

    /// Copies an error that stopped the agent, for each handle that awaits it. `Clone` cannot be derived, because the
    /// released variants hold errors without it.
    pub(crate) fn duplicate(&self) -> AgentError {
        match self {
            AgentError::NoListeners => AgentError::NoListeners,
            AgentError::NoPorts => AgentError::NoPorts,
            AgentError::Config(invalid) => AgentError::Config(invalid.clone()),
            AgentError::Service(addr) => AgentError::Service(addr.clone()),
            AgentError::TokenFile(source) => AgentError::TokenFile(duplicate_io(source)),
            AgentError::Tls(source) => AgentError::Tls(source.clone()),
            AgentError::ServiceTls { endpoint, source } => {
                AgentError::ServiceTls { endpoint: endpoint.clone(), source: source.clone() }
            }
            AgentError::Bind { key, addr, source } => {
                AgentError::Bind { key: key.clone(), addr: addr.clone(), source: duplicate_io(source) }
            }
            AgentError::Threads(source) => AgentError::Threads(duplicate_io(source)),
            AgentError::Dial(error) => AgentError::Dial(error.duplicate()),
            AgentError::Refused { code, message } => {
                AgentError::Refused { code: code.clone(), message: message.clone() }
            }
            AgentError::ConnectTimeout { within, last } => {
                AgentError::ConnectTimeout { within: *within, last: last.clone() }
            }
            // The cause is lost here, which is harmless: a session error is retried, so it never stops an agent.
            AgentError::Session(_) => SessionError::Closed.into(),
            AgentError::TokenProvider(message) => AgentError::TokenProvider(message.clone()),
            AgentError::DuplicateListener(endpoint) => AgentError::DuplicateListener(endpoint.clone()),
            AgentError::Closed => AgentError::Closed,
        }
    }

    /// Whether the configuration is at fault, so that a retry cannot succeed.
    pub fn is_config(&self) -> bool {
        match self {
            AgentError::NoListeners
            | AgentError::NoPorts
            | AgentError::Config(_)
            | AgentError::Service(_)
            | AgentError::TokenFile(_)
            | AgentError::Tls(_)
            | AgentError::ServiceTls { .. }
            | AgentError::DuplicateListener(_) => true,
            AgentError::Bind { source, .. } => !is_transient(source),
            AgentError::Threads(_)
            | AgentError::Dial(_)
            | AgentError::Session(_)
            | AgentError::Refused { .. }
            | AgentError::ConnectTimeout { .. }
            | AgentError::TokenProvider(_)
            | AgentError::Closed => false,
        }
    }

    /// Whether the cluster rejected the token or denied a listener.
    pub fn is_not_permitted(&self) -> bool {
        match self {
            AgentError::Dial(DialError::Refused { status, .. }) => matches!(status.as_u16(), 401 | 403),
            AgentError::Refused { code, .. } => code == NOT_PERMITTED,
            _ => false,
        }
    }

    /// Whether no node was reachable within `connect.timeout`.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, AgentError::ConnectTimeout { .. })
    }

    /// Whether another attempt at the first connection may succeed.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            AgentError::Dial(e) => e.is_retryable(),
            // The token file was readable at startup, so it is probably being replaced.
            AgentError::Session(_) | AgentError::TokenFile(_) | AgentError::TokenProvider(_) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_keeps_the_code_and_the_message() {
        for error in [
            AgentError::Config(Invalid::new("connect.url", "is invalid")),
            AgentError::TokenFile(std::io::ErrorKind::NotFound.into()),
            AgentError::Tls(TlsError::File { path: "ca.pem".into(), message: "is empty".into() }),
            AgentError::TokenProvider("expired".into()),
            AgentError::Session(SessionError::Closed),
        ] {
            let copy = error.duplicate();
            assert_eq!((copy.code(), copy.to_string()), (error.code(), error.to_string()));
        }
    }
}
