//! A request as policies see it, and their reasons to stop it.

use bytes::Bytes;
use http::{Response, StatusCode};
use piko_wire::Protocol;
use pingora_http::RequestHeader;

use crate::auth::request::AuthRequest;
use crate::client_address::ClientAddress;
use crate::failure::Failure;
use crate::matcher::claims::Claims;
use crate::resolve::Token;
use crate::resolve::destination::Endpoints;

/// A real or simulated request.
pub struct PolicyRequest<'a> {
    /// Routes and authentication edit it.
    pub head: &'a mut RequestHeader,
    /// As sent, with its port.
    pub host: &'a str,
    /// The client used TLS, to the node or to a trusted proxy.
    pub is_secure: bool,
    /// The client's address.
    pub client: &'a ClientAddress,
    /// HTTP, or a TCP connection.
    pub protocol: Protocol,
    /// The client's certificate chain.
    pub certificates: &'a [Vec<u8>],
    /// The length of the body, if it is known.
    pub body_length: Option<u64>,
    /// The result of `proxy.auth`.
    pub token: &'a Token,
    /// The cluster, for routes and forward auth.
    pub endpoints: &'a dyn Endpoints,
}

/// The credential that a simulated client is assumed to have. A simulation verifies none and consumes no quota.
#[derive(Clone, Copy)]
pub(crate) struct Assumed<'a> {
    /// The name of the method that accepts it. `None` is an anonymous client.
    pub(crate) via: Option<&'a str>,
    pub(crate) claims: &'a Claims,
}

/// The end of a request that is not forwarded.
pub enum Stop {
    /// With the node's error response.
    Fail(Failure),
    /// With a response from a policy or a plugin.
    Respond(Box<Response<Bytes>>),
}

impl Stop {
    /// The status of the response.
    pub fn status(&self) -> StatusCode {
        match self {
            Stop::Fail(failure) => failure.reply().status,
            Stop::Respond(response) => response.status(),
        }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Fail(failure)
    }
}

impl PolicyRequest<'_> {
    pub(crate) fn for_auth(&self) -> AuthRequest<'_> {
        let PolicyRequest { host, is_secure, client, certificates, .. } = *self;
        AuthRequest { head: self.head, host, is_secure, client: client.ip(), certificates }
    }
}
