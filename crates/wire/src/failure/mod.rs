//! Errors that an agent returns in place of a service's response. The agent responds from this table, and the node uses
//! it for logs and metrics. The [`catalog`] documents these codes and the node's, and `hints.rs` has the short advice
//! that [`body`] gives a client.

pub mod catalog;
mod hints;

use std::time::Duration;

use http::{HeaderValue, StatusCode};

use crate::framing::BadFraming;

/// The reason why a request got no response from its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AgentFailure {
    /// The request's framing is ambiguous, or an upgrade has a body.
    Framing(BadFraming),
    /// A CONNECT request is for an HTTP listener.
    NotTcp,
    /// An HTTP request is for a TCP listener.
    NotHttp,
    /// The path escapes the listener's base path.
    PathOutside,
    /// No rule of the listener's Ingress matches the request.
    NoMatchingRule,
    /// The discovered listener or its matching rule is closed.
    NoBackend,
    /// The listener has `destinations`, and the client named none.
    InvalidDestination,
    /// The listener's `destinations` do not include the one that the client named.
    DestinationNotAllowed,
    /// Too many connection attempts to the destination, or to all of the listener's, have stalled.
    DestinationOverloaded,
    /// The connection to the service was refused.
    Refused,
    /// There is no route to the service.
    NoRoute,
    /// The service's host name does not resolve.
    Dns,
    /// The agent reached its file descriptor limit.
    NoDescriptors,
    /// The service's certificate was rejected.
    TlsUntrusted,
    /// The TLS handshake failed for another reason.
    Tls,
    /// The service does not support TLS.
    SpeaksNoTls,
    /// The service requires TLS.
    SpeaksTls,
    /// The service requires HTTP/2, but the request used HTTP/1.1.
    SpeaksHttp2,
    /// The request used HTTP/2, which the service does not support.
    SpeaksNoHttp2,
    /// Connecting, or waiting for the response headers, timed out.
    Timeout,
    /// The service closed the connection before the end of the response headers.
    Closed,
    /// The service closed the connection mid-response. Clients never see this code: the response has already started.
    Truncated,
    /// The response is malformed, or its framing is ambiguous.
    BadResponse,
    /// The response headers exceed the tunnel's limit.
    ResponseHeaders,
    /// The service switched protocols without an upgrade request.
    UnexpectedUpgrade,
    /// The service uses connection-based authentication, and the client's connection cannot be identified.
    ConnectionAuth,
    /// The endpoint's last agent shuts down, and no longer waits for the response to a GET or HEAD.
    Draining,
}

/// The response and the log hint for an [`AgentFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The response status.
    pub status: StatusCode,
    /// The stable code: `x-piko-error`, `code` in the JSON body, and the metric label.
    pub code: &'static str,
    /// The message for the client: `error` in the JSON body.
    pub message: &'static str,
    /// A one-line remedy for the agent's log and inspector. It is empty if the client is at fault.
    pub hint: &'static str,
}

/// The challenge of a listener's `basic_auth`. It is not an [`AgentFailure`], since it says nothing about the service.
pub const LOGIN_REQUIRED: Row =
    row(StatusCode::UNAUTHORIZED, "login_required", "log in with user and password", "");

impl AgentFailure {
    /// Every failure, for lookups by code. A new variant must be added here.
    pub const ALL: [AgentFailure; 29] = [
        AgentFailure::Framing(BadFraming::Length),
        AgentFailure::Framing(BadFraming::UpgradeWithBody),
        AgentFailure::Framing(BadFraming::UpgradeBodyTooLarge),
        AgentFailure::NotTcp,
        AgentFailure::NotHttp,
        AgentFailure::PathOutside,
        AgentFailure::NoMatchingRule,
        AgentFailure::NoBackend,
        AgentFailure::InvalidDestination,
        AgentFailure::DestinationNotAllowed,
        AgentFailure::DestinationOverloaded,
        AgentFailure::Refused,
        AgentFailure::NoRoute,
        AgentFailure::Dns,
        AgentFailure::NoDescriptors,
        AgentFailure::TlsUntrusted,
        AgentFailure::Tls,
        AgentFailure::SpeaksNoTls,
        AgentFailure::SpeaksTls,
        AgentFailure::SpeaksHttp2,
        AgentFailure::SpeaksNoHttp2,
        AgentFailure::Timeout,
        AgentFailure::Closed,
        AgentFailure::Truncated,
        AgentFailure::BadResponse,
        AgentFailure::ResponseHeaders,
        AgentFailure::UnexpectedUpgrade,
        AgentFailure::ConnectionAuth,
        AgentFailure::Draining,
    ];

    /// Looks up a failure by its code.
    pub fn of(code: &[u8]) -> Option<AgentFailure> {
        AgentFailure::ALL.into_iter().find(|failure| failure.row().code.as_bytes() == code)
    }

    /// The status, code, message and hint of this failure.
    pub const fn row(self) -> Row {
        let bad_request = StatusCode::BAD_REQUEST;
        let bad_gateway = StatusCode::BAD_GATEWAY;
        match self {
            AgentFailure::Framing(BadFraming::Length) => {
                row(bad_request, "bad_request", "invalid content-length", "")
            }
            AgentFailure::Framing(BadFraming::UpgradeWithBody) => {
                row(bad_request, "upgrade_with_body", "a request for a WebSocket must have no body", "")
            }
            AgentFailure::Framing(BadFraming::UpgradeBodyTooLarge) => row(
                StatusCode::PAYLOAD_TOO_LARGE,
                "upgrade_body_too_large",
                "the body of a request for an upgrade is too large",
                "",
            ),
            // The status is 400 rather than 502, since nothing failed and no other agent would do better.
            AgentFailure::NotTcp => {
                row(bad_request, "endpoint_not_tcp", "endpoint serves HTTP, not TCP connections", "")
            }
            AgentFailure::NotHttp => {
                row(bad_request, "endpoint_not_http", "endpoint serves TCP connections, not HTTP", "")
            }
            AgentFailure::PathOutside => {
                row(bad_request, "path_outside_service", "the path escapes the service's base path", "")
            }
            AgentFailure::NoMatchingRule => {
                row(StatusCode::NOT_FOUND, "no_matching_rule", "no rule matches the host and path", "")
            }
            AgentFailure::NoBackend => row(
                StatusCode::SERVICE_UNAVAILABLE,
                "no_backend",
                "no backend is available for this request",
                "piko doctor agent names the closed container or object, and the reason",
            ),
            AgentFailure::InvalidDestination => {
                row(bad_request, "invalid_destination", "missing or invalid destination", "")
            }
            AgentFailure::DestinationNotAllowed => row(
                StatusCode::FORBIDDEN,
                "destination_not_allowed",
                "destination not allowed",
                "if clients should reach it, add it to the listener's destinations",
            ),
            AgentFailure::DestinationOverloaded => row(
                StatusCode::SERVICE_UNAVAILABLE,
                "destination_overloaded",
                "too many connection attempts have stalled",
                "check that the destination is up, and that no firewall drops the agent's packets",
            ),
            AgentFailure::Refused => row(
                bad_gateway,
                "service_refused",
                "nothing listens at the service's address",
                "start the service, or correct the listener's addr",
            ),
            AgentFailure::NoRoute => row(
                bad_gateway,
                "service_no_route",
                "there is no route to the service",
                "check the listener's addr, the network between agent and service, and firewalls",
            ),
            AgentFailure::Dns => row(
                bad_gateway,
                "service_dns",
                "the service's host name does not resolve",
                "correct the name in the listener's addr, or the resolver on the agent's host",
            ),
            AgentFailure::NoDescriptors => row(
                StatusCode::SERVICE_UNAVAILABLE,
                "service_no_descriptors",
                "the agent has no file descriptor left to connect to the service",
                "raise the agent's limit: LimitNOFILE= in its unit, `ulimit -n`, or the container's",
            ),
            AgentFailure::TlsUntrusted => row(
                bad_gateway,
                "service_tls_untrusted",
                "the service's certificate is not trusted",
                "set the listener's tls.root_cas to its issuer, or tls.server_name if it is for another name",
            ),
            AgentFailure::Tls => row(
                bad_gateway,
                "service_tls_failed",
                "TLS with the service failed",
                "check the service's log, that it speaks TLS, and whether it requires a server name (tls.server_name) or \
                 a client certificate (tls.cert)",
            ),
            AgentFailure::SpeaksNoTls => row(
                bad_gateway,
                "service_speaks_no_tls",
                "the service does not speak TLS",
                "use http:// instead of https:// in the listener's addr",
            ),
            AgentFailure::SpeaksTls => row(
                bad_gateway,
                "service_speaks_tls",
                "the service speaks TLS only",
                "use https:// instead of http:// in the listener's addr",
            ),
            AgentFailure::SpeaksHttp2 => row(
                bad_gateway,
                "service_speaks_http2",
                "the service speaks HTTP/2 only",
                "use h2c:// instead of http:// in the listener's addr",
            ),
            AgentFailure::SpeaksNoHttp2 => row(
                bad_gateway,
                "service_speaks_no_http2",
                "the service does not speak HTTP/2",
                "use http:// instead of h2c:// in the listener's addr",
            ),
            AgentFailure::Timeout => row(
                StatusCode::GATEWAY_TIMEOUT,
                "service_timeout",
                "the service did not respond in time",
                "check whether the service is overloaded or blocked, or raise the listener's timeout",
            ),
            AgentFailure::Closed => row(
                bad_gateway,
                "service_closed",
                "the service closed the connection before responding",
                "check the service's log; with http://, the port must serve HTTP/1.1 without TLS, and with https://, it \
                 may require a client certificate (tls.cert and tls.key)",
            ),
            AgentFailure::Truncated => row(
                bad_gateway,
                "service_broke_off",
                "the service closed the connection in the middle of its response",
                "check the service's log for a crash, a recycled worker or a timeout",
            ),
            AgentFailure::BadResponse => row(
                bad_gateway,
                "service_bad_response",
                "the service's response is not valid HTTP",
                "check the port; the agent logs the reason at debug level",
            ),
            AgentFailure::ResponseHeaders => row(
                bad_gateway,
                "service_headers_too_large",
                "the service's response headers are too large",
                "make the service send less than 128 KiB of headers",
            ),
            AgentFailure::UnexpectedUpgrade => row(
                bad_gateway,
                "service_unasked_upgrade",
                "the service switched protocols without an upgrade request",
                "fix the service: it responded with 101 to a request without Upgrade",
            ),
            AgentFailure::Draining => {
                row(StatusCode::SERVICE_UNAVAILABLE, "draining", "the agent is shutting down", "")
            }
            AgentFailure::ConnectionAuth => row(
                StatusCode::NOT_IMPLEMENTED,
                "service_connection_auth",
                "the service uses connection-based authentication (NTLM), which needs HTTP/1.1 from client to node",
                "use HTTP/1.1 with no load balancer that terminates connections, or offer Basic or token authentication",
            ),
        }
    }
}

/// The optional fields of an error's JSON body.
#[derive(Debug, Clone, Copy, Default)]
pub struct BodyFields<'a> {
    /// How long the endpoint has had no upstream.
    pub gone: Option<Duration>,
    /// The host that the request named.
    pub host: Option<&'a str>,
    /// The endpoint that the request named.
    pub endpoint: Option<&'a str>,
    /// Where an agent that has dialed the proxy port should connect.
    pub agent_url: Option<&'a str>,
    /// Advice that replaces the usual hint for the error's code.
    pub hint: Option<&'a str>,
    /// The request's ID, which the client may have chosen.
    pub request_id: Option<&'a HeaderValue>,
}

/// Builds the JSON body of an error response from a node or an agent. `message` and `code` must not need escaping.
pub fn body(message: &str, code: &str, fields: BodyFields<'_>) -> String {
    let mut body = format!("{{\"error\":\"{message}\",\"code\":\"{code}\"");
    if let Some(gone) = fields.gone {
        body += &format!(",\"gone_s\":{}", gone.as_secs());
    }
    let texts = [
        ("host", fields.host),
        ("endpoint", fields.endpoint),
        ("agent_url", fields.agent_url),
        ("hint", fields.hint.or_else(|| usual_hint(code))),
        ("request_id", fields.request_id.and_then(|id| id.to_str().ok())),
    ];
    for (name, text) in texts {
        if let Some(text) = text {
            body += &format!(",\"{name}\":{}", serde_json::Value::from(text));
        }
    }
    body + "}\n"
}

fn usual_hint(code: &str) -> Option<&'static str> {
    let of_agent = || Some(AgentFailure::of(code.as_bytes())?.row().hint);
    hints::of_code(code).or_else(of_agent).filter(|hint| !hint.is_empty())
}

const fn row(status: StatusCode, code: &'static str, message: &'static str, hint: &'static str) -> Row {
    Row { status, code, message, hint }
}

impl From<BadFraming> for AgentFailure {
    fn from(bad: BadFraming) -> Self {
        AgentFailure::Framing(bad)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique() {
        for failure in AgentFailure::ALL {
            let row = failure.row();
            assert_eq!(AgentFailure::of(row.code.as_bytes()), Some(failure), "{}", row.code);
            assert!(!row.code.starts_with("service_") || !row.hint.is_empty(), "{} has no hint", row.code);
        }
        for bad in [BadFraming::Length, BadFraming::UpgradeWithBody, BadFraming::UpgradeBodyTooLarge] {
            assert_eq!(AgentFailure::from(bad).row().code, bad.code());
        }
        assert_eq!(AgentFailure::of(b"nonsense"), None);
    }
}
