//! The key that traffic is routed by: an endpoint, and one of HTTP, TCP and UDP.

use std::fmt;
use std::str::FromStr;

use crate::{EndpointKey, InvalidEndpoint, Protocol, RouteKey};

/// The prefix of a UDP route's text form.
const UDP: &str = "udp:";

/// An endpoint's listeners of one protocol. The text form is `NAME`, `tcp:NAME` or `udp:NAME`.
///
/// [`RouteKey`] and [`Protocol`] are released without UDP, and cannot gain it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RouteId {
    /// The endpoint and its tenant.
    pub endpoint: EndpointKey,
    /// The kind of stream. A UDP flow is a byte stream, like a TCP connection.
    pub protocol: Protocol,
    is_udp: bool,
}

impl RouteId {
    /// The route of an endpoint's HTTP or TCP listeners.
    pub fn new(endpoint: EndpointKey, protocol: Protocol) -> RouteId {
        RouteId { endpoint, protocol, is_udp: false }
    }

    /// The route of an endpoint's UDP listeners.
    pub fn udp(endpoint: EndpointKey) -> RouteId {
        RouteId { endpoint, protocol: Protocol::Tcp, is_udp: true }
    }

    /// Every route of an endpoint.
    pub fn all(endpoint: &EndpointKey) -> [RouteId; 3] {
        [
            endpoint.by(Protocol::Http).into(),
            endpoint.by(Protocol::Tcp).into(),
            RouteId::udp(endpoint.clone()),
        ]
    }

    /// Whether the route's listeners receive datagrams.
    pub fn is_udp(&self) -> bool {
        self.is_udp
    }

    /// Returns `http`, `tcp` or `udp`.
    pub fn protocol_name(&self) -> &'static str {
        match self.protocol {
            Protocol::Http => "http",
            Protocol::Tcp if self.is_udp => "udp",
            Protocol::Tcp => "tcp",
        }
    }

    /// The key under which release 0.3.0 knows the route, where UDP counts as TCP.
    pub fn key(&self) -> RouteKey {
        self.endpoint.by(self.protocol)
    }

    /// Returns the other route with the same [`RouteId::key`]: UDP for TCP, and TCP for UDP. An HTTP route has none.
    pub fn sibling(&self) -> Option<RouteId> {
        (self.protocol == Protocol::Tcp).then(|| RouteId { is_udp: !self.is_udp, ..self.clone() })
    }

    /// The length of the text form, in bytes.
    pub fn text_len(&self) -> usize {
        self.key().text_len()
    }
}

impl From<RouteKey> for RouteId {
    fn from(key: RouteKey) -> RouteId {
        RouteId::new(key.endpoint, key.protocol)
    }
}

impl FromStr for RouteId {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        match text.strip_prefix(UDP) {
            Some(endpoint) => endpoint.parse().map(RouteId::udp),
            None => text.parse::<RouteKey>().map(RouteId::from),
        }
    }
}

impl fmt::Display for RouteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            Protocol::Http => self.endpoint.fmt(f),
            Protocol::Tcp => write!(f, "{}:{}", self.protocol_name(), self.endpoint),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn text_forms_round_trip() {
        for text in ["a", "udp", "tcp:acme/a", "udp:a", "udp:acme/a"] {
            let route: RouteId = text.parse().unwrap();
            assert_eq!((route.to_string().as_str(), route.text_len()), (text, text.len()));
        }
        for invalid in ["udp:", "udp:tcp:a", "tcp:udp:a", "acme/udp:a"] {
            assert!(invalid.parse::<RouteId>().is_err(), "{invalid:?}");
        }
    }
}
