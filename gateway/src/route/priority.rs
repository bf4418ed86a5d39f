//! The priorities of upstreams. An upstream gets requests only while none with a lower number is usable, on any node.

use std::sync::Arc;

use piko_wire::RouteId;

use super::pick::RemoteAgents;
use super::state::CandidateState;
use super::upstream::Upstream;
use super::{Criteria, Exclusion, RemoteRetry, Router, is_eligible};
use crate::cluster::RemoteRoute;

impl Router {
    /// Returns the highest priority number that may take a request: that of the most preferred usable upstream. If none
    /// is usable, all are fallbacks.
    ///
    /// A full tunnel counts as usable, since load is no reason to fail over. Remote agents in `local_agents` are
    /// ignored.
    pub(super) fn active_priority(
        &self,
        local: &[Arc<Upstream>],
        remote: &[RemoteRoute],
        local_agents: &[u32],
        excluded: &[Exclusion],
    ) -> u8 {
        if !has_standby(local) && remote.iter().all(|peer| peer.listed.priority == 0) {
            return 0;
        }

        let here = local.iter().filter(|upstream| {
            CandidateState::of(upstream) == CandidateState::Good
                && is_eligible(excluded, &upstream.target, None)
        });
        let elsewhere = remote.iter().filter(|peer| {
            matches!(self.remote_agents(peer, remote, local_agents, excluded), RemoteAgents::Good(..))
        });
        let priorities =
            here.map(|upstream| upstream.priority).chain(elsewhere.map(|peer| peer.listed.priority));
        priorities.min().unwrap_or(u8::MAX)
    }

    /// Returns the active priority for a request that another node relayed.
    ///
    /// The sending node has compared the nodes, and its table may be newer, so a first attempt considers only local
    /// upstreams. A retry defers to preferred agents elsewhere if the sender can still reach them. This node's own
    /// agents do not count there: their other tunnels lead to the same services.
    pub(super) fn relayed_priority(
        &self,
        route: &RouteId,
        local: &[Arc<Upstream>],
        criteria: Criteria<'_>,
        remote_retry: RemoteRetry,
    ) -> u8 {
        if !has_standby(local) {
            return 0;
        }

        let excluded = criteria.excluded;
        let may_defer = !excluded.is_empty() && remote_retry == RemoteRetry::Possible;
        let remote = if may_defer { self.remote(route, criteria.claim()) } else { None };
        let agents: Vec<_> = local.iter().filter_map(|upstream| upstream.target.kind().agent_key()).collect();
        self.active_priority(local, remote.as_deref().unwrap_or_default(), &agents, excluded)
    }
}

fn has_standby(local: &[Arc<Upstream>]) -> bool {
    local.iter().any(|upstream| upstream.priority > 0)
}
