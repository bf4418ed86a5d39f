//! The backend of a path rule, and the address list that only its paths have.

use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use ipnet::IpNet;
use piko_wire::failure::Row;

use crate::config::ResolvedListener;
use crate::local::client_addr::address;

/// The response to a client that is not in the list, with the code that a node uses.
pub(crate) const ACCESS_DENIED: Row =
    Row { status: StatusCode::FORBIDDEN, code: "access_denied", message: "access denied", hint: "" };

/// The service behind a path rule, with the client addresses that may reach it.
pub(crate) struct PathBackend<S> {
    pub(crate) config: Arc<ResolvedListener>,
    pub(crate) service: S,
    allowed: Vec<IpNet>,
}

impl<S> PathBackend<S> {
    pub(crate) fn new(config: Arc<ResolvedListener>, service: S) -> Self {
        let parse = |text: &String| text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok();
        PathBackend { allowed: config.allow_ips.iter().filter_map(parse).collect(), config, service }
    }

    /// Whether a request's client may reach the backend. The client is one of the addresses in `X-Forwarded-For`, and
    /// only the node knows which proxies to trust, so all of the addresses must be allowed.
    pub(crate) fn allows(&self, headers: &HeaderMap) -> bool {
        if self.config.allow_ips.is_empty() {
            return true;
        }
        let lines = headers.get_all("x-forwarded-for").into_iter();
        let mut hops =
            lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(address).peekable();
        let is_allowed =
            |hop: Option<IpAddr>| hop.is_some_and(|ip| self.allowed.iter().any(|range| range.contains(&ip)));
        hops.peek().is_some() && hops.all(is_allowed)
    }
}
