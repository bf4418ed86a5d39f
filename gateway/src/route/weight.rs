//! Candidate weights. An agent counts once, regardless of how many tunnels it has to how many nodes.

use crate::cluster::RemoteRoute;

/// The weight of one agent. It divides evenly among two, three or four paths.
pub(super) const AGENT: u32 = 12;

/// Returns the weight of one local tunnel of `agent`. `local_agents` has the agent key of each local upstream.
pub(super) fn local(agent: Option<u32>, local_agents: &[u32]) -> u32 {
    let tunnels = local_agents.iter().filter(|key| Some(**key) == agent).count();
    share(tunnels)
}

/// Returns the weight of another node. Agents that are also connected locally do not count, since they need no hop.
/// `all` lists every other node with agents.
pub(super) fn remote(peer: &RemoteRoute, all: &[RemoteRoute], local_agents: &[u32]) -> u32 {
    let listed = &peer.listed;
    if listed.agents().next().is_none() {
        // The node has too many agents to list them, or none.
        return listed.good().saturating_mul(AGENT);
    }
    let remote_only = listed.agents().filter(|key| !local_agents.contains(key));
    let paths = |key: u32| all.iter().filter(|other| other.listed.agents.contains(&key)).count();
    remote_only.map(|key| share(paths(key))).sum()
}

/// Returns the weight of one of an agent's `paths`, which is at least 1.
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
        // Agent 1 is on two other nodes, and agent 2 is on one.
        let all = [node("a", 2, &[1, 2]), node("b", 1, &[1])];
        let weights: Vec<_> = all.iter().map(|peer| remote(peer, &all, &[])).collect();
        assert_eq!(weights, [AGENT / 2 + AGENT, AGENT / 2], "two agents in total");
        // Agent 1 is also local, so it adds no remote weight.
        let weights: Vec<_> = all.iter().map(|peer| remote(peer, &all, &[1])).collect();
        assert_eq!((local(Some(1), &[1]), &weights[..]), (AGENT, &[AGENT, 0][..]));
        // Agent 1 has two local tunnels.
        assert_eq!(local(Some(1), &[1, 3, 1]), AGENT / 2);
    }

    #[test]
    fn unlisted_agents_are_weighted_by_upstream_count() {
        let all = [node("a", 40, &[])];
        assert_eq!(remote(&all[0], &all, &[1]), 40 * AGENT);
    }
}
