//! Requests, responses and listeners as hooks see them.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use piko_units::Secret;
use smol_str::SmolStr;

pub use crate::contract::bindings::api::types::{Certificate, Protocol};
pub use crate::contract::bindings::exports::complete_hook::Completion;
pub use crate::contract::bindings::exports::listen_hook::Listener;
use crate::contract::request_state::RequestState;

/// The request as hooks see it.
#[derive(Debug, Clone, Default)]
pub struct RequestHead {
    /// The request's method.
    pub method: Method,
    /// The path and query, neither decoded nor normalized.
    pub target: SmolStr,
    /// The client's `Host`, or `:authority` in HTTP/2.
    pub authority: SmolStr,
    /// The scheme that the client used: `http` or `https`.
    pub scheme: SmolStr,
    /// The client's address, or `None` if it is not known.
    pub client: Option<IpAddr>,
    /// The protocol of a connection, or `None` for an HTTP request.
    pub connection: Option<Protocol>,
    /// The client's TLS handshake with this node.
    pub tls: Option<Arc<TlsInfo>>,
    /// The verified token's claims as a JSON object, or `None` without a token.
    pub claims: Option<Bytes>,
    /// The verified token itself. Only a plugin with the `token` grant sees it.
    pub token: Option<Secret>,
    /// The request's tenant, which qualifies endpoint names from plugins. `None` is the default tenant.
    pub tenant: Option<SmolStr>,
    /// The target endpoint after earlier plugins, or `None` if none was named.
    pub endpoint: Option<SmolStr>,
    /// Endpoints whose routes forwarded the request. Their plugins also see it, so that a route cannot bypass one.
    pub via: Vec<SmolStr>,
    /// The request headers, including edits by earlier plugins.
    pub headers: Arc<HeaderMap>,
    /// The values that hooks have stored, or `None` until the first is stored.
    pub state: Option<Arc<RequestState>>,
    /// The generation of the configuration that admits the request. Plugins do not see it.
    pub generation: Option<Generation>,
}

/// The sequence number of one of the node's configurations. A request must not reach a tenant that took over its
/// tenant's ID in a later configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Generation(pub u64);

impl From<u64> for Generation {
    fn from(number: u64) -> Generation {
        Generation(number)
    }
}

/// Facts about a client's TLS connection.
#[derive(Debug, Clone, Default)]
pub struct TlsInfo {
    /// The server name that the client sent.
    pub sni: Option<String>,
    /// The client's certificate, if the port verified it against `client_cas`.
    pub certificate: Option<Certificate>,
    /// The DER certificates that the client sent, leaf first. The client holds the leaf's key, but the issuer may be
    /// anyone. Plugins do not see them.
    pub chain: Vec<Vec<u8>>,
}

/// The response as hooks see it.
#[derive(Debug, Clone, Default)]
pub struct ResponseHead {
    /// The status, which is 101 or from 200 to 599.
    pub status: StatusCode,
    /// The endpoint that the request went to.
    pub endpoint: SmolStr,
    /// The ID of the agent that has responded, or `None` if no agent has.
    pub upstream: Option<SmolStr>,
    /// The response headers, including edits by plugins that already saw the response.
    pub headers: Arc<HeaderMap>,
}
