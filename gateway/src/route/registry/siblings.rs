//! A listener's siblings: the listeners of other agents on the same route.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use piko_wire::RouteId;
use serde::{Deserialize, Serialize};

use super::{Registration, Registry};
use crate::cluster::RemoteNode;
use crate::route::upstream::{LAST_RESORT, Upstream};

/// The maximum number of upstreams that one comparison reads on a node. Thousands of agents may join one endpoint at
/// once.
const MAX_COMPARED: usize = 256;

/// What a node knows about a listener's guards. The password itself stays with the agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Guards {
    policy: Option<[u8; 8]>,
    basic_auth: bool,
}

/// A summary of siblings, which nodes exchange as JSON.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Siblings {
    pub(crate) guards: BTreeSet<Guards>,
    /// At least one sibling is not about to leave.
    pub(crate) is_serving: bool,
}

/// A handle to a listener that does not keep it alive.
pub(crate) struct WeakListener(Weak<Upstream>);

fn guards(upstream: &Upstream) -> Guards {
    Guards {
        policy: upstream.policy.as_ref().and_then(|policy| policy.digest()),
        basic_auth: upstream.has_basic_auth(),
    }
}

impl Registration {
    pub(crate) fn downgrade(&self) -> WeakListener {
        WeakListener(Arc::downgrade(&self.upstream))
    }
}

impl WeakListener {
    /// Returns the listener's route, its agent's key and its guards, or `None` once the listener is gone.
    pub(crate) fn describe(&self) -> Option<(RouteId, u32, Guards)> {
        let upstream = self.0.upgrade()?;
        Some((upstream.route.clone(), upstream.target.kind().agent_key()?, guards(&upstream)))
    }
}

impl Registry {
    /// Summarizes the route's listeners on this node that belong to other agents than `agent`.
    pub(crate) fn siblings(&self, route: &RouteId, agent: u32) -> Siblings {
        let all = self.lookup(route).unwrap_or_default();
        let mut others =
            all.iter().take(MAX_COMPARED).filter(|other| other.target.kind().agent_key() != Some(agent));
        Siblings {
            guards: others.clone().map(|other| guards(other)).collect(),
            is_serving: others.any(|other| other.priority < LAST_RESORT),
        }
    }

    /// Returns a checksum that changes when an agent joins or leaves the route, on any node. It needs no query to other
    /// nodes.
    pub(crate) fn agents_checksum(&self, route: &RouteId) -> u32 {
        let local = self.lookup(route).unwrap_or_default();
        let remote = self.table.remote(route).unwrap_or_default();
        let keys = local.iter().take(MAX_COMPARED).filter_map(|upstream| upstream.target.kind().agent_key());
        let listed = remote.iter().flat_map(|peer| peer.listed.agents().chain([peer.listed.upstreams]));
        keys.chain(listed).fold(local.len() as u32, u32::wrapping_add)
    }

    /// Returns the other nodes that may have siblings.
    pub(crate) fn sibling_nodes(&self, route: &RouteId, agent: u32) -> Vec<Arc<RemoteNode>> {
        let all = self.table.remote(route).unwrap_or_default();
        let others =
            all.iter().filter(|peer| peer.listed.upstreams > 1 || !peer.listed.agents.contains(&agent));
        others.map(|peer| peer.node.clone()).collect()
    }
}
