//! Request and response heads passed to hooks.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use smol_str::SmolStr;

/// The request as hooks see it.
#[derive(Debug, Clone, Default)]
pub struct RequestHead {
    /// The method as the client sent it. Plugins cannot change it.
    pub method: Method,
    /// Path and query as the client sent them.
    pub target: SmolStr,
    /// The client's `Host`, or `:authority` in HTTP/2.
    pub authority: SmolStr,
    /// `http` or `https`, as used by the client.
    pub scheme: SmolStr,
    /// The client's address. `None` if it is not known.
    pub client: Option<IpAddr>,
    /// The verified token's claims as a JSON object. `None` without a token.
    pub claims: Option<Bytes>,
    /// The request's tenant, which qualifies endpoint names from plugins. `None` is the default tenant.
    pub tenant: Option<SmolStr>,
    /// The target endpoint after earlier plugins. `None` if none was named.
    pub endpoint: Option<SmolStr>,
    /// The request headers, including edits by earlier plugins.
    pub headers: Arc<HeaderMap>,
}

/// The response as hooks see it.
#[derive(Debug, Clone, Default)]
pub struct ResponseHead {
    /// 101, or 200 to 599.
    pub status: StatusCode,
    /// The endpoint that the request went to.
    pub endpoint: SmolStr,
    /// The response headers, including edits by plugins that already saw the response.
    pub headers: Arc<HeaderMap>,
}
