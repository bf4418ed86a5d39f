//! Selection of the agent that a plugin has chosen, and the list that plugins choose from.
//!
//! A choice only narrows the candidates. It reaches no standby while a preferred agent is usable. A strict choice also
//! reaches an agent that is unhealthy or shutting down, since no other agent has the state that the request needs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use piko_wire::{NodeId, RouteId};
use tokio::time::{Instant, timeout_at};

use super::pick::NodePath;
use super::preference::ChosenAgent;
use super::roster::{self, REFRESH_INTERVAL, RosterEntry, RosterQuery};
use super::state::CandidateState;
use super::upstream::{LAST_RESORT, Upstream, UpstreamStatus};
use super::{Criteria, InFlight, Kind, Router};
use crate::cluster::RemoteRoute;
use crate::names::ClaimedName;

/// A path to the chosen agent: its tunnel to this node, or a link to a node that has one.
enum AgentPath<'a> {
    Local(&'a Arc<Upstream>),
    Remote(&'a RemoteRoute, NodePath),
}

impl ChosenAgent {
    /// Returns whether the choice may lead to this upstream, while `active` is the highest priority number in use.
    fn admits(self, entry: &RosterEntry, active: u8) -> bool {
        let is_in_use = entry.priority <= active;
        let is_usable = if self.is_strict {
            is_in_use || entry.priority == LAST_RESORT
        } else {
            is_in_use && entry.is_healthy
        };
        entry.key == self.key && is_usable
    }
}

impl Router {
    /// Selects the chosen agent on any node. For a strict choice, it waits the grace period for an agent that is
    /// reconnecting.
    pub(super) async fn select_chosen(
        &self,
        route: &RouteId,
        criteria: Criteria<'_>,
        chosen: ChosenAgent,
    ) -> Option<InFlight> {
        if let Some(upstream) = self.pick_chosen(route, criteria, chosen) {
            return Some(upstream);
        }
        let deadline = Instant::now() + self.grace;
        let mut changes = self.subscribe();
        loop {
            self.refresh_rosters(route, roster::is_partial).await;
            if let Some(claim) = criteria.claim() {
                self.refresh_claimants(route, claim).await;
            }

            let picked = self.pick_chosen(route, criteria, chosen);
            let is_overloaded =
                self.is_full(route, criteria) && self.has_agent(route, criteria.claim(), chosen);
            let is_hopeless = is_overloaded || self.owners.is_closed(&route.endpoint);
            if picked.is_some() || !chosen.is_strict || is_hopeless || Instant::now() >= deadline {
                return picked;
            }
            // The wait also ends periodically, because one agent can replace another without changing its node's
            // listing.
            let _ = timeout_at(deadline.min(Instant::now() + REFRESH_INTERVAL), changes.next()).await;
        }
    }

    /// Picks a tunnel of the chosen agent for a relayed request. `active` is the highest priority number in use.
    pub(super) fn pick_chosen_here(
        &self,
        local: &[Arc<Upstream>],
        criteria: Criteria<'_>,
        chosen: ChosenAgent,
        active: u8,
    ) -> Option<InFlight> {
        let (_, upstream) = best_tunnel(local, criteria, chosen, active)?;
        Some(InFlight::local(&self.registry, upstream.clone()))
    }

    /// Returns whether the choice could lead to an agent that this node knows of, even if no path to it works.
    pub(crate) fn has_agent(
        &self,
        route: &RouteId,
        claim: Option<&ClaimedName>,
        chosen: ChosenAgent,
    ) -> bool {
        let local = self.local(route, claim).unwrap_or_default();
        let serving = self.remote(route, claim).unwrap_or_default();
        let active = self.active_priority(&local, &serving, &[], &[]);

        let remote = self.table.remote(route).unwrap_or_default();
        let mut remote = remote.iter().filter(|peer| self.may_serve(peer, route, claim, chosen.key));
        let admits = |entry: &RosterEntry| chosen.admits(entry, active);
        local.iter().filter_map(|upstream| entry(upstream)).any(|entry| admits(&entry))
            || remote.any(|peer| !self.rosters.entries(peer, route, admits).is_empty())
    }

    /// Returns whether the agent with this key is known to be connected to `node`.
    pub(super) fn is_at(&self, node: &NodeId, route: &RouteId, key: u32) -> bool {
        let remote = self.table.remote(route).unwrap_or_default();
        let peer = remote.iter().find(|peer| peer.node.id == *node);
        peer.is_some_and(|peer| !self.rosters.entries(peer, route, |entry| entry.key == key).is_empty())
    }

    /// Returns the key of the agent that a request is going to, unless another node has several to choose from.
    pub(crate) fn agent_of(&self, route: &RouteId, selected: &InFlight) -> Option<u32> {
        let Kind::Node { id } = selected.target().kind() else { return selected.target().kind().agent_key() };
        let id = selected.through().unwrap_or(id.as_str());
        let remote = self.table.remote(route)?;
        let mut agents = remote.iter().find(|peer| peer.node.id.as_str() == id)?.listed.agents();
        let first = agents.next()?;
        if agents.next().is_none() { Some(first) } else { None }
    }

    /// Returns whether more than one agent may serve a request. Several tunnels of one agent count once.
    pub(crate) fn has_several_agents(&self, route: &RouteId, claim: Option<&ClaimedName>) -> bool {
        let local = self.local(route, claim);
        let remote = self.remote(route, claim).unwrap_or_default();
        // A node lists its agents unless it has too many.
        if remote.iter().any(|peer| peer.listed.good() > 1 && peer.listed.agents().next().is_none()) {
            return true;
        }
        let here =
            local.iter().flat_map(|all| all.iter()).filter_map(|upstream| upstream.target.kind().agent_key());
        let mut keys = here.chain(remote.iter().flat_map(|peer| peer.listed.agents()));
        let first = keys.next();
        keys.any(|key| Some(key) != first)
    }

    /// Returns this node's upstreams that match another node's query.
    pub(crate) fn roster(&self, query: &RosterQuery) -> Vec<RosterEntry> {
        let local = self.registry.lookup(&query.route).unwrap_or_default();
        let wanted =
            local.iter().filter(|upstream| query.claim.as_ref().is_none_or(|claim| upstream.serves(claim)));
        wanted.filter_map(|upstream| entry(upstream)).collect()
    }

    /// Returns whether [`Router::usable_agents`] is complete without [`Router::learn_usable_agents`].
    pub(crate) fn knows_usable_agents(&self, route: &RouteId) -> bool {
        let remote = self.table.remote(route).unwrap_or_default();
        remote.iter().all(|peer| {
            !roster::lacks_healthy(&peer.listed) || self.rosters.is_fresh(peer, &RosterQuery::all(route))
        })
    }

    /// Fetches the rosters of the nodes that have too many agents to list them.
    pub(crate) async fn learn_usable_agents(&self, route: &RouteId) {
        self.refresh_rosters(route, roster::lacks_healthy).await;
    }

    /// Returns the keys of the agents that would take a new request, with repetitions.
    pub(crate) fn usable_agents(&self, route: &RouteId) -> Vec<u32> {
        let local = self.registry.lookup(route).unwrap_or_default();
        let remote = self.table.remote(route).unwrap_or_default();
        let active = self.active_priority(&local, &remote, &[], &[]).min(LAST_RESORT - 1);
        let is_usable = |entry: &RosterEntry| entry.is_healthy && entry.priority <= active;
        let mut entries =
            Vec::from_iter(local.iter().filter_map(|upstream| entry(upstream)).filter(is_usable));

        for peer in remote.iter().filter(|peer| self.path_to(&peer.node, &[]).is_some_and(|path| path.good)) {
            // A listing that names its healthy agents is newer than any roster.
            let is_listed = |key| roster::lacks_healthy(&peer.listed) || peer.listed.agents.contains(&key);
            let usable = self.rosters.entries(peer, route, |entry| is_usable(entry) && is_listed(entry.key));
            entries.extend(usable);
        }
        entries.into_iter().map(|entry| entry.key).collect()
    }

    /// Picks a path to the chosen agent without waiting. It prefers a healthy path, then a local one, and then the
    /// least loaded.
    fn pick_chosen(&self, route: &RouteId, criteria: Criteria<'_>, chosen: ChosenAgent) -> Option<InFlight> {
        let claim = criteria.claim();
        let local = self.local(route, claim).unwrap_or_default();
        let serving = self.remote(route, claim).unwrap_or_default();
        let active = self.active_priority(&local, &serving, &[], criteria.excluded);
        let remote = self.table.remote(route).unwrap_or_default();
        let tenant = self.tenancy.share_of(&route.endpoint.tenant);

        let mut paths = Vec::new();
        if let Some((is_healthy, upstream)) = best_tunnel(&local, criteria, chosen, active) {
            paths.push((is_healthy, AgentPath::Local(upstream)));
        }
        for peer in remote.iter().filter(|peer| self.may_serve(peer, route, claim, chosen.key)) {
            let entries = self.rosters.entries(peer, route, |entry| chosen.admits(entry, active));
            if !entries.is_empty()
                && let Some(path) = self.path_to(&peer.node, criteria.excluded)
                && path.target.has_share(tenant)
            {
                let is_healthy =
                    path.good && !path.target.is_suspect() && entries.iter().any(|entry| entry.is_healthy);
                paths.push((is_healthy, AgentPath::Remote(peer, path)));
            }
        }

        paths.retain(|(is_healthy, _)| *is_healthy || chosen.is_strict);
        let (_, best) = paths.into_iter().min_by_key(|(is_healthy, path)| match path {
            // `None` sorts before any load, so a local tunnel wins.
            AgentPath::Local(_) => (!is_healthy, None),
            AgentPath::Remote(peer, _) => (!is_healthy, Some(peer.load.load(Relaxed))),
        })?;

        self.recent.touch(route);
        Some(match best {
            AgentPath::Local(upstream) => InFlight::local(&self.registry, upstream.clone()),
            AgentPath::Remote(peer, path) => {
                InFlight::remote(path.target, peer.load.clone(), path.through).charged_to(tenant)
            }
        })
    }

    /// Refreshes the rosters of the route's nodes whose listings `is_needed` accepts.
    async fn refresh_rosters(&self, route: &RouteId, is_needed: fn(&piko_cluster::Listing) -> bool) {
        let remote = self.table.remote(route).unwrap_or_default();
        let needed = remote.iter().filter(|peer| is_needed(&peer.listed));
        let query = RosterQuery::all(route);
        join_all(needed.map(|peer| self.rosters.refresh(peer, &query))).await;
    }
}

/// Returns the chosen agent's best tunnel to this node, and whether it is healthy.
fn best_tunnel<'a>(
    local: &'a [Arc<Upstream>],
    criteria: Criteria<'_>,
    chosen: ChosenAgent,
    active: u8,
) -> Option<(bool, &'a Arc<Upstream>)> {
    let is_admitted = |upstream: &&Arc<Upstream>| {
        entry(upstream).is_some_and(|entry| chosen.admits(&entry, active))
            && criteria.is_available(&upstream.target)
    };
    let tunnels = local.iter().filter(is_admitted);
    let tunnels = tunnels.map(|upstream| (CandidateState::of(upstream) == CandidateState::Good, upstream));
    let usable = tunnels.filter(|(is_healthy, _)| *is_healthy || chosen.is_strict);
    usable.min_by_key(|(is_healthy, upstream)| (!is_healthy, upstream.load.load(Relaxed)))
}

/// Returns the roster entry of a local upstream. A half-open upstream counts as healthy, as it does in a listing.
fn entry(upstream: &Upstream) -> Option<RosterEntry> {
    Some(RosterEntry {
        key: upstream.target.kind().agent_key()?,
        priority: upstream.priority,
        is_healthy: upstream.status() != UpstreamStatus::Ejected && upstream.target.accepts(),
    })
}
