//! What a connection to a node is for, and how the request for it says so.

use std::net::SocketAddr;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use piko_tunnel::handshake::{
    BUNDLE, LANES, TCP_PATH, TUNNEL_PATH, UPGRADE_TOKEN, WS_PROTOCOL, WS_TCP_PROTOCOL,
};
use piko_tunnel::limits::MAX_LANES;
use piko_wire::headers::TCP_UPGRADE_TOKEN;
use piko_wire::{EndpointId, NodeId};
use rand::seq::SliceRandom as _;

/// How long connecting may take, TLS included, and then the answer: an agent tries again, and may reach another node.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);

/// The use of a connection to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// An agent's tunnel, on the upstream port.
    Tunnel {
        /// Nodes that it has one to.
        known: Vec<NodeId>,
    },
    /// One more lane of a tunnel's bundle, on the same port.
    Lane(Bundle),
    /// One TCP connection to an endpoint, on the proxy port.
    Tcp(EndpointId),
}

impl Purpose {
    /// The limit on connecting, and once more on the answer.
    pub(super) fn timeout(&self) -> Duration {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(_) => TUNNEL_TIMEOUT,
            // `connect.timeout` is the limit on the whole. A node may wait for an agent that comes back.
            Purpose::Tcp(_) => Duration::MAX,
        }
    }

    /// The addresses of a name, in the order in which they are tried. They may be those of several nodes: the system begins
    /// with the same one each time, and an agent would never find the others.
    pub(super) fn in_order(&self, found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let mut addrs: Vec<_> = found.collect();
        addrs.shuffle(&mut rand::rng());
        if let Purpose::Lane(bundle) = self {
            addrs.sort_by_key(|addr| *addr != bundle.addr);
        }
        addrs
    }

    pub(super) fn path(&self) -> String {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(_) => TUNNEL_PATH.to_owned(),
            Purpose::Tcp(endpoint) => format!("{TCP_PATH}{endpoint}"),
        }
    }

    pub(super) fn upgrade(&self) -> &'static str {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(_) => UPGRADE_TOKEN,
            Purpose::Tcp(_) => TCP_UPGRADE_TOKEN,
        }
    }

    /// The subprotocol of the WebSocket that stands in for the upgrade.
    pub(super) fn subprotocol(&self) -> &'static str {
        match self {
            Purpose::Tunnel { .. } | Purpose::Lane(_) => WS_PROTOCOL,
            Purpose::Tcp(_) => WS_TCP_PROTOCOL,
        }
    }
}

/// The tunnels between one agent and one node: up to one lane for each of the node's threads.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Bundle {
    /// Its name, which nobody but the two ends knows.
    pub(super) id: HeaderValue,
    /// Where its node is (or the balancer before it).
    pub(super) addr: SocketAddr,
    /// How many lanes it may have, at most [`MAX_LANES`].
    pub lanes: usize,
}

impl std::fmt::Debug for Bundle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bundle").field("lanes", &self.lanes).finish_non_exhaustive()
    }
}

impl Bundle {
    /// Reads it from the 101 of a node there. Returns `None` for one that knows no lanes.
    pub(super) fn of(headers: &HeaderMap, addr: SocketAddr) -> Option<Bundle> {
        let lanes: usize = headers.get(LANES)?.to_str().ok()?.parse().ok()?;
        let mut id = headers.get(BUNDLE)?.clone();
        // Knowing the id is enough to add a lane to the tunnel: no log may show it.
        id.set_sensitive(true);
        Some(Bundle { id, addr, lanes: lanes.min(MAX_LANES) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// It had one tunnel for ever, where a name led to two nodes.
    #[test]
    fn an_agent_finds_all_nodes_of_a_name_and_the_lanes_of_each() {
        let nodes = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 8001)));
        let first = |purpose: &Purpose| -> HashSet<_> {
            (0..200).filter_map(|_| purpose.in_order(nodes.into_iter()).first().copied()).collect()
        };
        assert_eq!(first(&Purpose::Tunnel { known: Vec::new() }), HashSet::from(nodes));
        let bundle = Bundle { id: HeaderValue::from_static("a"), addr: nodes[1], lanes: 2 };
        assert_eq!(first(&Purpose::Lane(bundle)), HashSet::from([nodes[1]]));
    }
}
