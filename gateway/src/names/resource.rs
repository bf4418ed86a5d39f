//! Hosts and public ports.

use std::fmt;
use std::sync::Arc;

/// A TCP or UDP port that every node opens for an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PublicPort {
    pub(crate) number: u16,
    pub(crate) udp: bool,
}

/// What an endpoint can claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// Lowercase ASCII. A wildcard is `*.name`.
    Host(Arc<str>),
    Port(PublicPort),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Host(host) => f.write_str(host),
            Resource::Port(port) => {
                write!(f, "{} port {}", if port.udp { "UDP" } else { "TCP" }, port.number)
            }
        }
    }
}

/// The domains above a name, longest first: `b.c` and `c` for both `a.b.c` and `*.b.c`.
pub(crate) fn parent_domains(host: &str) -> impl Iterator<Item = &str> {
    host.match_indices('.').map(move |(dot, _)| &host[dot + 1..])
}
