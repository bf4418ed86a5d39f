//! A request as policies see it, and their reasons to stop it.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use piko_auth::Denied;
use piko_plugin_host::TlsInfo;
use piko_wire::{EndpointKey, Protocol, TenantId};
use pingora_http::RequestHeader;

use super::auth::request::AuthRequest;
use crate::error::Failure;
use crate::matcher::claims::Claims;
use crate::route::Router;

/// A real or simulated request. Routes may rewrite its head.
pub(crate) struct PolicyRequest<'a> {
    pub(crate) head: &'a mut RequestHeader,
    /// The prefixes that routes have removed from the path.
    pub(crate) stripped: String,
    pub(crate) host: &'a str,
    pub(crate) is_secure: bool,
    pub(crate) client: Option<IpAddr>,
    pub(crate) protocol: Protocol,
    pub(crate) tls: Option<Arc<TlsInfo>>,
    pub(crate) token: Token<'a>,
    /// `None` if there is no cluster, in `piko config test`.
    pub(crate) router: Option<&'a Router>,
    /// Set in a simulation, which verifies no credential and consumes no quota.
    pub(crate) assumed: Option<Assumed<'a>>,
}

/// The result of `proxy.auth`, which policies may use, replace or skip.
#[derive(Clone, Copy)]
pub(crate) struct Token<'a> {
    /// Also `Ok` on a port that needs no token.
    pub(crate) status: Result<(), Denied>,
    pub(crate) claims: Option<&'a Claims>,
    pub(crate) tenant: Option<&'a TenantId>,
    pub(crate) permits: &'a (dyn Fn(&EndpointKey) -> bool + Sync),
}

/// The credential that a simulated client is assumed to have.
#[derive(Clone, Copy)]
pub(crate) struct Assumed<'a> {
    /// The name of the method that accepts it. `None` is an anonymous client.
    pub(crate) via: Option<&'a str>,
    pub(crate) claims: &'a Claims,
}

/// The end of a request that is not forwarded.
pub(crate) enum Stop {
    Fail(Failure),
    Respond(Box<Response<Bytes>>),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Fail(failure)
    }
}

impl PolicyRequest<'_> {
    pub(crate) fn for_auth(&self) -> AuthRequest<'_> {
        AuthRequest {
            head: self.head,
            host: self.host,
            is_secure: self.is_secure,
            client: self.client,
            tls: self.tls.as_deref(),
        }
    }
}
