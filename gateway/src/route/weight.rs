//! What each way to an agent weighs: an agent counts once, however many tunnels to however many nodes it has.

use crate::cluster::RemoteRoute;

/// The weight of one agent. Two, three or four ways to it share this without a rest.
const AGENT: u32 = 12;

/// One of an agent's tunnels to this node. `here`: the agents of all upstreams here.
pub(super) fn local(agent: Option<u32>, local_agents: &[u32]) -> u32 {
    let tunnels = local_agents.iter().filter(|key| Some(**key) == agent).count();
    share(tunnels)
}

/// The way to another node, for those of its agents that are not here as well: those are reached without a hop.
/// `all`: the other nodes with agents.
pub(super) fn remote(peer: &RemoteRoute, all: &[RemoteRoute], local_agents: &[u32]) -> u32 {
    let listed = &peer.listed;
    if listed.agents().next().is_none() {
        // The node has too many agents to name them, or none.
        return listed.good().saturating_mul(AGENT);
    }
    let remote_only = listed.agents().filter(|key| !local_agents.contains(key));
    let paths = |key: u32| all.iter().filter(|other| other.listed.agents.contains(&key)).count();
    remote_only.map(|key| share(paths(key))).sum()
}

fn share(paths: usize) -> u32 {
    (AGENT / u32::try_from(paths).unwrap_or(u32::MAX).max(1)).max(1)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::{Listing, RemoteNode};

    fn node(id: &str, upstreams: u32, agents: &[u32]) -> RemoteRoute {
        let node = Arc::new(RemoteNode {
            id: id.parse().unwrap(),
            epoch: 1,
            gossip_addr: ([10, 0, 0, 1], 8003).into(),
            peer_addr: "10.0.0.1:8004".into(),
        });
        let mut listed = Listing { upstreams, ..Listing::default() };
        listed.agents[..agents.len()].copy_from_slice(agents);
        RemoteRoute { node, listed, load: Arc::default() }
    }

    #[test]
    fn agent_counts_once_regardless_of_tunnels() {
        // Agent 1 on two other nodes, agent 2 on one.
        let all = [node("a", 2, &[1, 2]), node("b", 1, &[1])];
        let weights: Vec<_> = all.iter().map(|peer| remote(peer, &all, &[])).collect();
        assert_eq!(weights, [AGENT / 2 + AGENT, AGENT / 2], "together two agents");
        // Agent 1 is here, too: nobody goes a long way round to it.
        let weights: Vec<_> = all.iter().map(|peer| remote(peer, &all, &[1])).collect();
        assert_eq!((local(Some(1), &[1]), &weights[..]), (AGENT, &[AGENT, 0][..]));
        // Twice here.
        assert_eq!(local(Some(1), &[1, 3, 1]), AGENT / 2);
    }

    #[test]
    fn unlisted_agents_are_weighted_by_upstream_count() {
        let all = [node("a", 40, &[])];
        assert_eq!(remote(&all[0], &all, &[1]), 40 * AGENT);
    }
}
