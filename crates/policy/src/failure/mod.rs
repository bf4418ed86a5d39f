//! Errors that a node returns itself, with the status, code and message of each.
//!
//! Every code also needs an entry in [`piko_wire::failure::catalog`]. `convert.rs` converts a [`Failure`] to and from
//! the errors of Pingora and other crates.

mod convert;

use http::StatusCode;
use piko_wire::failure::{AgentFailure, BodyFields};

use piko_auth::Denied;

/// The reason why a node failed a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The token is missing, invalid or cannot be verified.
    Denied(Denied),
    /// The token does not permit this endpoint.
    NotPermitted,
    /// No method of the endpoint's `any_of` found a valid credential.
    Unauthenticated,
    /// A policy does not allow this client.
    AccessDenied,
    /// A step of a login is invalid or has expired.
    LoginFailed,
    /// The OpenID Connect provider is down.
    IdentityProviderUnavailable,
    /// The `forward_auth` service is down.
    AuthServiceUnavailable,
    /// The store of a rate limit is down.
    StoreUnavailable,
    /// The endpoint's dynamic entry is invalid, missing although required, or not loaded yet.
    PolicyUnavailable,
    /// A rate limit is exceeded.
    RateLimited,
    /// The endpoint has routes, and servers could read the path in different ways.
    AmbiguousPath,
    /// Neither `x-piko-endpoint` nor `Host` names an endpoint, or the host is within a former domain of a tenant.
    MissingEndpoint,
    /// The endpoint name is invalid.
    InvalidEndpoint,
    /// The destination that the client named is invalid.
    InvalidDestination,
    /// A policy does not allow the destination, or the listener has a fixed address.
    DestinationNotAllowed,
    /// `Host` is missing from an HTTP/1.1 request, or is not a valid authority.
    InvalidHost,
    /// The request is malformed.
    BadRequest,
    /// The request target is too long.
    TargetTooLong,
    /// The method is CONNECT; a node is not a forward proxy.
    Connect,
    /// An HTTP/1 request has a version other than 1.0 or 1.1.
    Version,
    /// A header name contains an underscore, and the node is configured to reject those.
    UnderscoreHeader,
    /// The request has passed too many gateways.
    Loop,
    /// A request for a WebSocket or a TCP connection has a body.
    UpgradeWithBody,
    /// The body of any other upgrade request exceeds the buffer limit.
    UpgradeBodyTooLarge,
    /// The request has a transfer coding other than `chunked`.
    TransferCoding,
    /// A request for a TCP connection has no suitable upgrade.
    UpgradeRequired,
    /// The request headers exceed the limit.
    HeadersTooLarge,
    /// A TCP connection or a UDP flow is for an endpoint without such a listener.
    NotTcp,
    /// An HTTP request is for an endpoint that serves only TCP.
    NotHttp,
    /// An HTTP request for the host of a TCP endpoint came on a TLS connection for another name.
    Misdirected,
    /// The endpoint no longer has an upstream.
    NoUpstream,
    /// This node has never seen an upstream for the endpoint.
    EndpointUnknown,
    /// Another node has upstreams for the endpoint, but is unreachable.
    NodeUnreachable,
    /// The upstream could not be reached, or its tunnel failed before the response.
    Unreachable,
    /// The response was truncated.
    Truncated,
    /// The upstream switched protocols without an upgrade request.
    UnexpectedUpgrade,
    /// The response is malformed.
    BadResponse,
    /// Waiting for the response headers timed out.
    Timeout,
    /// The node is at its limit of requests in flight.
    Overloaded,
    /// The endpoint is at its limit of requests in flight.
    EndpointOverloaded,
    /// Every candidate tunnel is at its limit of requests in flight.
    TunnelOverloaded,
    /// The link to the endpoint's node is at its limit of requests in flight, or at the tenant's share of it.
    LinkOverloaded,
    /// The tenant has used up its share of the port's connections.
    TooManyConnections,
    /// The node is draining: the endpoint's agents have left it, or the request outlasted the grace period.
    Draining,
    /// A fail-closed plugin failed.
    Plugin,
    /// A fail-closed plugin failed because its backend or the store did.
    PluginBackend,
    /// The request body exceeds a limit of the endpoint or a plugin.
    BodyTooLarge,
    /// The node has hit a bug.
    Internal,
    /// The client stopped sending the request body.
    RequestTimeout,
    /// The client disconnected before the response was complete. This appears only in logs and metrics.
    ClientClosed,
    /// The client stopped reading the response and was disconnected. This appears only in logs and metrics.
    ClientStalled,
}

/// NGINX's access log status for a client that disconnected before the response.
const CLIENT_CLOSED: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => StatusCode::BAD_REQUEST,
};

/// The response for a [`Failure`].
pub struct Reply {
    /// The HTTP status.
    pub status: StatusCode,
    /// The stable code: `x-piko-error`, `code` in the JSON body, and the label of `piko_proxy_errors_total`.
    pub code: &'static str,
    /// The human-readable message: `error` in the JSON body.
    pub message: &'static str,
}

/// The status, code and message of a failure that agents report too.
const fn of_agent(failure: AgentFailure) -> (StatusCode, &'static str, &'static str) {
    let row = failure.row();
    (row.status, row.code, row.message)
}

impl Failure {
    /// Every failure, for lookups by code. A new variant must be added here.
    pub const ALL: &[Failure] = &[
        Failure::Denied(Denied::Missing),
        Failure::Denied(Denied::Unsupported),
        Failure::Denied(Denied::Invalid),
        Failure::Denied(Denied::Expired),
        Failure::Denied(Denied::Revoked),
        Failure::Denied(Denied::UnknownTenant),
        Failure::Denied(Denied::KeysUnavailable),
        Failure::NotPermitted,
        Failure::Unauthenticated,
        Failure::AccessDenied,
        Failure::LoginFailed,
        Failure::IdentityProviderUnavailable,
        Failure::AuthServiceUnavailable,
        Failure::StoreUnavailable,
        Failure::PolicyUnavailable,
        Failure::RateLimited,
        Failure::AmbiguousPath,
        Failure::MissingEndpoint,
        Failure::InvalidEndpoint,
        Failure::InvalidDestination,
        Failure::DestinationNotAllowed,
        Failure::InvalidHost,
        Failure::BadRequest,
        Failure::TargetTooLong,
        Failure::Connect,
        Failure::Version,
        Failure::UnderscoreHeader,
        Failure::Loop,
        Failure::UpgradeWithBody,
        Failure::UpgradeBodyTooLarge,
        Failure::TransferCoding,
        Failure::UpgradeRequired,
        Failure::HeadersTooLarge,
        Failure::NotTcp,
        Failure::NotHttp,
        Failure::Misdirected,
        Failure::NoUpstream,
        Failure::EndpointUnknown,
        Failure::NodeUnreachable,
        Failure::Unreachable,
        Failure::Truncated,
        Failure::UnexpectedUpgrade,
        Failure::BadResponse,
        Failure::Timeout,
        Failure::Overloaded,
        Failure::EndpointOverloaded,
        Failure::TunnelOverloaded,
        Failure::LinkOverloaded,
        Failure::TooManyConnections,
        Failure::Draining,
        Failure::Plugin,
        Failure::PluginBackend,
        Failure::BodyTooLarge,
        Failure::Internal,
        Failure::RequestTimeout,
        Failure::ClientClosed,
        Failure::ClientStalled,
    ];

    /// Returns the first failure in [`Failure::ALL`] that has this error code.
    pub fn of_code(code: &str) -> Option<Failure> {
        Failure::ALL.iter().copied().find(|failure| failure.reply().code == code)
    }

    /// The status, code and message of this failure.
    pub const fn reply(self) -> Reply {
        let (status, code, message) = match self {
            Failure::Denied(denied) => (denied.status(), denied.code(), denied.message()),
            Failure::NotPermitted => {
                (StatusCode::FORBIDDEN, "endpoint_not_permitted", "endpoint not permitted")
            }
            Failure::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, "unauthenticated", "authentication required")
            }
            Failure::AccessDenied => (StatusCode::FORBIDDEN, "access_denied", "access denied"),
            Failure::LoginFailed => {
                (StatusCode::BAD_REQUEST, "login_failed", "login failed; please start again")
            }
            Failure::IdentityProviderUnavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "identity_provider_unavailable",
                "the identity provider is unavailable",
            ),
            Failure::AuthServiceUnavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "auth_service_unavailable",
                "the auth service is unavailable",
            ),
            Failure::StoreUnavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "store_unavailable", "the shared store is unavailable")
            }
            Failure::PolicyUnavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "policy_unavailable", "the endpoint has no valid policy")
            }
            Failure::RateLimited => (StatusCode::TOO_MANY_REQUESTS, "rate_limited", "too many requests"),
            Failure::AmbiguousPath => (StatusCode::BAD_REQUEST, "ambiguous_path", "the path is ambiguous"),
            // Go Piko sends the same message, and clients may match on it.
            Failure::MissingEndpoint => (StatusCode::BAD_REQUEST, "missing_endpoint", "missing endpoint id"),
            Failure::InvalidEndpoint => (StatusCode::BAD_REQUEST, "invalid_endpoint", "invalid endpoint id"),
            Failure::InvalidDestination => of_agent(AgentFailure::InvalidDestination),
            Failure::DestinationNotAllowed => of_agent(AgentFailure::DestinationNotAllowed),
            Failure::InvalidHost => (StatusCode::BAD_REQUEST, "invalid_host", "missing or invalid host"),
            Failure::BadRequest => (StatusCode::BAD_REQUEST, "bad_request", "malformed request"),
            Failure::TargetTooLong => {
                (StatusCode::URI_TOO_LONG, "uri_too_long", "request target is too long")
            }
            // The status is 501 rather than 405, since no resource supports the method (RFC 9110, section 9.1).
            Failure::Connect => {
                (StatusCode::NOT_IMPLEMENTED, "connect_not_supported", "CONNECT is not supported")
            }
            Failure::Version => (
                StatusCode::HTTP_VERSION_NOT_SUPPORTED,
                "unsupported_http_version",
                "unsupported HTTP version; use HTTP/1.0 or HTTP/1.1",
            ),
            Failure::UnderscoreHeader => {
                (StatusCode::BAD_REQUEST, "underscore_header", "header names with an underscore are refused")
            }
            Failure::Loop => (
                StatusCode::LOOP_DETECTED,
                "loop_detected",
                "request loop: the endpoint's service address leads back to a proxy port",
            ),
            Failure::UpgradeWithBody => {
                (StatusCode::BAD_REQUEST, "upgrade_with_body", "a request for a WebSocket cannot have a body")
            }
            Failure::UpgradeBodyTooLarge => (
                StatusCode::PAYLOAD_TOO_LARGE,
                "upgrade_body_too_large",
                "the body of a request for an upgrade is too large",
            ),
            Failure::TransferCoding => (
                StatusCode::NOT_IMPLEMENTED,
                "unsupported_transfer_coding",
                "transfer codings other than chunked are not supported",
            ),
            Failure::UpgradeRequired => (
                StatusCode::UPGRADE_REQUIRED,
                "upgrade_required",
                "expected Upgrade: piko-tcp, or a WebSocket",
            ),
            Failure::HeadersTooLarge => (
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                "headers_too_large",
                "request headers are too large",
            ),
            // The status is 400 rather than 502, since nothing failed and no other node would do better.
            Failure::NotTcp => {
                (StatusCode::BAD_REQUEST, "endpoint_not_tcp", "endpoint serves HTTP, not TCP connections")
            }
            Failure::NotHttp => {
                (StatusCode::BAD_REQUEST, "endpoint_not_http", "endpoint serves TCP connections, not HTTP")
            }
            Failure::Misdirected => (
                StatusCode::MISDIRECTED_REQUEST,
                "misdirected_request",
                "this host needs a TLS connection of its own",
            ),
            Failure::NoUpstream => (StatusCode::BAD_GATEWAY, "no_upstream", "no available upstreams"),
            // Go Piko sends the same message, and clients may match on it.
            Failure::EndpointUnknown => {
                (StatusCode::BAD_GATEWAY, "endpoint_unknown", "no available upstreams")
            }
            Failure::NodeUnreachable => {
                (StatusCode::BAD_GATEWAY, "node_unreachable", "the node with the upstream cannot be reached")
            }
            Failure::Unreachable => (StatusCode::BAD_GATEWAY, "upstream_unreachable", "upstream unreachable"),
            Failure::Truncated => {
                (StatusCode::BAD_GATEWAY, "upstream_broke_off", "upstream response was truncated")
            }
            Failure::UnexpectedUpgrade => (
                StatusCode::BAD_GATEWAY,
                "upstream_unasked_upgrade",
                "upstream switched protocols without an upgrade request",
            ),
            Failure::BadResponse => {
                (StatusCode::BAD_GATEWAY, "upstream_bad_response", "upstream sent a malformed response")
            }
            Failure::Timeout => (StatusCode::GATEWAY_TIMEOUT, "upstream_timeout", "upstream timeout"),
            Failure::Overloaded => {
                (StatusCode::SERVICE_UNAVAILABLE, "overloaded", "this node has too many requests in flight")
            }
            Failure::EndpointOverloaded => (
                StatusCode::SERVICE_UNAVAILABLE,
                "endpoint_overloaded",
                "this endpoint has too many requests in flight",
            ),
            Failure::TunnelOverloaded => (
                StatusCode::SERVICE_UNAVAILABLE,
                "tunnel_overloaded",
                "the endpoint's tunnels have too many requests in flight",
            ),
            Failure::LinkOverloaded => (
                StatusCode::SERVICE_UNAVAILABLE,
                "tunnel_overloaded",
                "the peer link to the endpoint's node has too many requests in flight",
            ),
            Failure::TooManyConnections => (
                StatusCode::SERVICE_UNAVAILABLE,
                "too_many_connections",
                "this tenant has used up its share of proxy.connections.max",
            ),
            Failure::Draining => (StatusCode::SERVICE_UNAVAILABLE, "draining", "this node is draining"),
            Failure::Plugin => (StatusCode::SERVICE_UNAVAILABLE, "plugin_failed", "a plugin failed"),
            Failure::PluginBackend => (
                StatusCode::SERVICE_UNAVAILABLE,
                "plugin_backend_failed",
                "a plugin's backend is unavailable",
            ),
            Failure::BodyTooLarge => {
                (StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", "request body is too large")
            }
            Failure::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal", "internal error"),
            Failure::RequestTimeout => {
                (StatusCode::REQUEST_TIMEOUT, "request_timeout", "timed out reading the request body")
            }
            Failure::ClientClosed => (CLIENT_CLOSED, "client_closed", "the client closed the connection"),
            Failure::ClientStalled => (CLIENT_CLOSED, "client_stalled", "the client stopped reading"),
        };
        Reply { status, code, message }
    }

    /// The message of the error page, which no program matches on.
    pub const fn page_message(self) -> &'static str {
        match self {
            Failure::EndpointUnknown => "no available upstreams: no agent has registered this endpoint",
            _ => self.reply().message,
        }
    }

    /// Whether the client's connection must be closed. After a request that was not fully understood, the start of the
    /// next one is unknown.
    pub fn ends_connection(self) -> bool {
        matches!(
            self,
            Failure::BadRequest
                | Failure::TargetTooLong
                | Failure::Connect
                | Failure::Version
                | Failure::InvalidHost
                | Failure::UpgradeWithBody
                | Failure::TransferCoding
                | Failure::TooManyConnections
                | Failure::HeadersTooLarge
                | Failure::Internal
                | Failure::RequestTimeout
        )
    }

    /// Whether the endpoint's upstream is missing, has failed or is overloaded, so that another endpoint might do
    /// better.
    pub fn is_upstream_failure(self) -> bool {
        matches!(self.reply().status, StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT)
            || matches!(
                self,
                Failure::EndpointOverloaded | Failure::TunnelOverloaded | Failure::LinkOverloaded
            )
    }

    /// Whether the client is gone, so that no response can be sent.
    pub fn is_client_error(self) -> bool {
        matches!(self, Failure::ClientClosed | Failure::ClientStalled)
    }
}

impl Reply {
    /// Returns the JSON body, which ends with a newline as Go Piko's does.
    pub fn body(&self, fields: BodyFields<'_>) -> String {
        piko_wire::failure::body(self.message, self.code, fields)
    }
}

#[cfg(test)]
mod tests {
    use piko_wire::failure::{AgentFailure, catalog};

    use super::*;

    #[test]
    fn every_code_is_in_the_catalog_with_its_status() {
        let node = Failure::ALL.iter().copied().map(Failure::reply).map(|reply| (reply.code, reply.status));
        let agent = AgentFailure::ALL.map(AgentFailure::row).map(|row| (row.code, row.status));
        for (code, status) in node.chain(agent) {
            let entry = catalog::find(code).unwrap_or_else(|| panic!("{code} is not in the catalog"));
            assert!(entry.statuses.first().is_none_or(|first| status == *first), "{code}: {status}");
        }
    }
}
