//! The kinds of connection to a node, and the handshake parameters of each.

use std::net::SocketAddr;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use piko_tunnel::handshake::{
    BUNDLE, LANES, TCP_PATH, TUNNEL_PATH, UPGRADE_TOKEN, WS_PROTOCOL, WS_TCP_PROTOCOL,
};
use piko_tunnel::limits::MAX_LANES;
use piko_wire::headers::{TCP_UPGRADE_TOKEN, UDP_UPGRADE_TOKEN};
use piko_wire::{DestinationAddr, EndpointId, NodeId};
use rand::seq::SliceRandom as _;

/// The timeout for connecting, including TLS, and separately for the response. It is short, because a retry may reach
/// another node.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);

/// The characters of a destination that a path cannot have (RFC 3986, section 3.3).
const BRACKETS: &AsciiSet = &CONTROLS.add(b'[').add(b']');

/// The purpose of a connection to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// An agent's tunnel, on the upstream port.
    Tunnel {
        /// The nodes that the agent already has a tunnel to.
        known: Vec<NodeId>,
    },
    /// An extra lane of a tunnel's bundle, on the upstream port.
    Lane(Bundle, LaneKind),
    /// The next connection of a tunnel or lane whose first connection went to this address.
    Resume(SocketAddr),
    /// One TCP connection to an endpoint, or to a destination behind it, on the proxy port.
    Tcp(EndpointId, Option<DestinationAddr>),
    /// One UDP flow to an endpoint, on the proxy port.
    Udp(EndpointId),
}

/// What a lane is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaneKind {
    /// The requests of one of the node's threads.
    Worker,
    /// Transfers that would delay the tunnel's other streams.
    Bulk,
}

impl Purpose {
    /// Whether the connection goes to an endpoint, as for `piko forward`, rather than carrying a tunnel or lane.
    pub(super) fn is_forward(&self) -> bool {
        matches!(self, Purpose::Tcp(..) | Purpose::Udp(_))
    }

    /// Returns the timeout for connecting, and separately for the response.
    pub(super) fn timeout(&self) -> Duration {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(..) | Purpose::Resume(_) => TUNNEL_TIMEOUT,
            // The caller applies `connect.timeout` to the whole dial. A node may wait for an agent to reconnect.
            Purpose::Tcp(..) | Purpose::Udp(_) => Duration::MAX,
        }
    }

    /// Orders resolved addresses for connecting. They are shuffled, because they may belong to several nodes and the
    /// resolver always returns the same one first. A connection for an existing tunnel tries that one's address first.
    pub(super) fn in_order(&self, found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let mut addrs: Vec<_> = found.collect();
        addrs.shuffle(&mut rand::rng());
        if let Purpose::Lane(Bundle { addr: first, .. }, _) | Purpose::Resume(first) = self {
            addrs.sort_by_key(|addr| addr != first);
        }
        addrs
    }

    pub(super) fn path(&self) -> String {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(..) | Purpose::Resume(_) => TUNNEL_PATH.to_owned(),
            Purpose::Tcp(endpoint, None) | Purpose::Udp(endpoint) => format!("{TCP_PATH}{endpoint}"),
            // The destination is in the path, which an earlier node refuses. Such a node would ignore a header.
            Purpose::Tcp(endpoint, Some(destination)) => {
                format!("{TCP_PATH}{endpoint}/{}", utf8_percent_encode(&destination.to_string(), BRACKETS))
            }
        }
    }

    pub(super) fn upgrade(&self) -> &'static str {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(..) | Purpose::Resume(_) => UPGRADE_TOKEN,
            Purpose::Tcp(..) => TCP_UPGRADE_TOKEN,
            Purpose::Udp(_) => UDP_UPGRADE_TOKEN,
        }
    }

    /// Returns the subprotocol for the WebSocket transport.
    pub(super) fn subprotocol(&self) -> &'static str {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(..) | Purpose::Resume(_) => WS_PROTOCOL,
            Purpose::Tcp(..) | Purpose::Udp(_) => WS_TCP_PROTOCOL,
        }
    }
}

/// The tunnels between one agent and one node: up to one lane for each of the node's threads.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Bundle {
    /// A secret ID, known only to the agent and the node.
    pub(super) id: HeaderValue,
    /// The address of the node, or of the load balancer in front of it.
    pub(super) addr: SocketAddr,
    /// The number of lanes allowed, at most [`MAX_LANES`].
    pub lanes: usize,
}

impl std::fmt::Debug for Bundle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bundle").field("lanes", &self.lanes).finish_non_exhaustive()
    }
}

impl Bundle {
    /// Parses the bundle from a node's 101. Returns `None` if the node does not support lanes.
    pub(super) fn of(headers: &HeaderMap, addr: SocketAddr) -> Option<Bundle> {
        let lanes: usize = headers.get(LANES)?.to_str().ok()?.parse().ok()?;
        let mut id = headers.get(BUNDLE)?.clone();
        // The ID is enough to add a lane to the tunnel, so it must never be logged.
        id.set_sensitive(true);
        Some(Bundle { id, addr, lanes: lanes.min(MAX_LANES) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Without shuffling, a name that resolves to several nodes would only ever yield one tunnel.
    #[test]
    fn tunnels_try_every_address_and_lanes_prefer_their_node() {
        let nodes = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 8001)));
        let first = |purpose: &Purpose| -> HashSet<_> {
            (0..200).filter_map(|_| purpose.in_order(nodes.into_iter()).first().copied()).collect()
        };
        assert_eq!(first(&Purpose::Tunnel { known: Vec::new() }), HashSet::from(nodes));
        let bundle = Bundle { id: HeaderValue::from_static("a"), addr: nodes[1], lanes: 2 };
        assert_eq!(first(&Purpose::Lane(bundle, LaneKind::Worker)), HashSet::from([nodes[1]]));
    }
}
