//! A request as policies see it, and their reasons to stop it.

use std::borrow::Cow;

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use piko_wire::Protocol;
use piko_wire::header_log::{HeaderLog, Recipient};
use pingora_http::RequestHeader;

use crate::failure::Failure;
use crate::matcher::claims::Claims;
use crate::request::client_address::ClientAddress;
use crate::resolve::Token;
use crate::resolve::destination::Endpoints;

/// A real or simulated request.
pub struct PolicyRequest<'a> {
    /// The request head. Routes edit its target, but its headers are the client's and stay unchanged.
    pub head: &'a mut RequestHeader,
    /// The host as the client sent it, with its port.
    pub host: &'a str,
    /// Whether the client used TLS, to the node or to a trusted proxy.
    pub is_secure: bool,
    /// The client's address, and how far it can be trusted.
    pub client: &'a ClientAddress,
    /// Whether this is an HTTP request or a TCP connection.
    pub protocol: Protocol,
    /// The client's certificate chain.
    pub certificates: &'a [Vec<u8>],
    /// The length of the body, if it is known.
    pub body_length: Option<u64>,
    /// The result of `proxy.auth`.
    pub token: &'a Token,
    /// The cluster's endpoints, which routes and forward auth look up.
    pub endpoints: &'a dyn Endpoints,
}

/// The credential that a simulated client is assumed to have. A simulation verifies none and consumes no quota.
#[derive(Clone, Copy)]
pub(crate) struct Assumed<'a> {
    /// The name of the method that accepts it. `None` is an anonymous client.
    pub(crate) via: Option<&'a str>,
    pub(crate) claims: &'a Claims,
    /// Whether every plugin is assumed to allow the client too, with the claims that its entry requires.
    pub(crate) passes_plugins: bool,
}

/// The end of a request that is not forwarded.
pub enum Stop {
    /// The client gets the node's error response.
    Fail(Failure),
    /// The client gets a response from a policy or a plugin.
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
    /// The headers that a policy's rules read after these edits.
    pub(crate) fn headers(&self, edits: &HeaderLog) -> Cow<'_, HeaderMap> {
        edits.borrowed_view(&self.head.headers, Recipient::Policy)
    }
}
