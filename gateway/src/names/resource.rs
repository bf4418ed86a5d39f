//! Hosts and public ports.

use std::fmt;
use std::sync::Arc;

/// A TCP or UDP port that every node opens for an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PublicPort {
    pub(crate) number: u16,
    pub(crate) udp: bool,
}

/// A host or public port that an endpoint can claim.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// A host in lowercase ASCII. A wildcard has the form `*.name`.
    Host(Arc<str>),
    Port(PublicPort),
}

/// The kind of a resource. A listener's claims of one kind do not restrict the requests that arrive by another kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ResourceKind {
    Host,
    TcpPort,
    UdpPort,
}

impl Resource {
    pub(crate) fn kind(&self) -> ResourceKind {
        match self {
            Resource::Host(_) => ResourceKind::Host,
            Resource::Port(port) if port.udp => ResourceKind::UdpPort,
            Resource::Port(_) => ResourceKind::TcpPort,
        }
    }

    /// Returns the form that nodes exchange: `host:NAME`, `tcp:PORT` or `udp:PORT`.
    pub(crate) fn encode(&self) -> String {
        match self {
            Resource::Host(host) => format!("host:{host}"),
            Resource::Port(port) if port.udp => format!("udp:{}", port.number),
            Resource::Port(port) => format!("tcp:{}", port.number),
        }
    }

    /// Parses the result of [`Resource::encode`].
    pub(crate) fn decode(text: &str) -> Option<Resource> {
        match text.split_once(':')? {
            ("host", host) => Some(Resource::Host(host.into())),
            ("tcp", number) => Some(Resource::Port(PublicPort { number: number.parse().ok()?, udp: false })),
            ("udp", number) => Some(Resource::Port(PublicPort { number: number.parse().ok()?, udp: true })),
            _ => None,
        }
    }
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

/// Returns the domains above a name, longest first: `b.c` and `c` for both `a.b.c` and `*.b.c`.
pub(crate) fn parent_domains(host: &str) -> impl Iterator<Item = &str> {
    host.match_indices('.').map(move |(dot, _)| &host[dot + 1..])
}
