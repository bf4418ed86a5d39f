//! Immediate selection among local and remote upstreams, by load or by affinity key.

use std::sync::Arc;
use std::time::Duration;

use piko_policy::share::Tenant;
use piko_wire::RouteId;
use tokio::time::Instant;

use super::affinity::RingMember;
use super::outlier::HealthState;
use super::p2c;
use super::p2c::{Candidate, Choices, Location};
use super::registry::{self, Upstreams};
use super::state::CandidateState;
use super::upstream::{Upstream, UpstreamStatus};
use super::{Criteria, Exclusion, InFlight, RemoteRetry, Router, Target, distance, is_available, weight};
use crate::cluster::{RemoteNode, RemoteRoute};

/// How long a half-open upstream waits for a repeatable request. After that, any request may probe it.
const PROBE_WAIT: Duration = Duration::from_secs(5);

/// A direct or indirect path to another node.
pub(super) struct NodePath {
    /// The link to use, either to the node itself or to an intermediate node.
    pub(super) target: Arc<Target>,
    /// The final node, if the link leads to an intermediate one.
    pub(super) through: Option<Arc<RemoteNode>>,
    /// The link responds to pings.
    pub(super) good: bool,
}

/// The agents of another node as candidates for a request, with their weight.
pub(super) enum RemoteAgents {
    /// Every path to the node is down, full or excluded.
    NoPath,
    /// The same agents are connected to this node, which saves a hop.
    AlsoLocal,
    /// The agents and their path are healthy.
    Good(NodePath, u32),
    /// The agents are ejected or their path is suspect, so they are used only if no candidate is healthy.
    Ejected(NodePath, u32),
}

impl Router {
    /// Picks a local upstream for a relayed request. Also returns `None` if all are ejected or standbys, and the
    /// request can be retried at a node with a better one.
    pub(super) fn pick_local(
        &self,
        route: &RouteId,
        criteria: Criteria<'_>,
        remote_retry: RemoteRetry,
    ) -> Option<InFlight> {
        let mut choices = Choices::default();
        let local = self.local(route, criteria.claim())?;
        let priority = self.relayed_priority(route, &local, criteria, remote_retry);
        if let Some(chosen) = criteria.chosen() {
            let picked = self.pick_chosen_here(&local, criteria, chosen, priority);
            if picked.is_some() || chosen.is_strict {
                return picked;
            }
        }

        if let Some(probe) = self.add_local(&mut choices, &local, criteria, priority) {
            return Some(probe);
        }
        if let Some(good) = self.choose_healthy(&mut choices, criteria, None) {
            return Some(good);
        }
        if remote_retry != RemoteRetry::Possible
            && let Some(probe) = self.probe_any_half_open(&local, criteria, priority)
        {
            return Some(probe);
        }

        let remote = self.remote(route, criteria.claim());
        let has_healthy_remote = remote.is_some_and(|all| all.iter().any(|peer| peer.listed.good() > 0));
        if has_healthy_remote && remote_retry != RemoteRetry::Impossible {
            return None;
        }
        self.choose_fallback(choices, criteria, None)
    }

    /// Picks an upstream on any node without waiting: a probe if one is due, else a healthy one, else a fallback.
    pub(super) fn pick(&self, route: &RouteId, criteria: Criteria<'_>) -> Option<InFlight> {
        let local = self.local(route, criteria.claim());
        let remote = self.remote(route, criteria.claim());
        // A single local upstream needs no comparison. Even a suspect tunnel is used, since there is no other.
        if remote.is_none()
            && let Some([only]) = local.as_deref()
            && only.status() == UpstreamStatus::Healthy
        {
            if !criteria.is_available(&only.target) {
                return None;
            }
            return Some(InFlight::local(&self.registry, only.clone()));
        }

        let remote = remote.as_deref().unwrap_or_default();
        let priority =
            self.active_priority(local.as_deref().unwrap_or_default(), remote, &[], criteria.excluded);
        let mut choices = Choices::default();
        if let Some(local) = &local
            && let Some(probe) = self.add_local(&mut choices, local, criteria, priority)
        {
            return Some(probe);
        }
        let local_agents = weigh_local(&mut choices.good);
        let tenant = self.tenancy.share_of(&route.endpoint.tenant);
        self.add_remote(&mut choices, remote, &local_agents, criteria, priority, tenant);

        let local_member = match &local {
            Some(local) if criteria.key.is_some() => self.local_ring_member(local),
            _ => None,
        };
        let chosen = match self.choose_healthy(&mut choices, criteria, local_member) {
            Some(healthy) => healthy,
            None => self.choose_fallback(choices, criteria, local_member)?,
        };
        Some(chosen.charged_to(tenant))
    }

    /// Adds the other nodes up to `priority` to `choices`, unless the tenant has used up its share of the link.
    fn add_remote<'a>(
        &self,
        choices: &mut Choices<'a>,
        remote: &'a [RemoteRoute],
        local_agents: &[u32],
        criteria: Criteria<'_>,
        priority: u8,
        tenant: Option<&Tenant>,
    ) {
        for peer in remote.iter().filter(|peer| peer.listed.priority <= priority) {
            let (list, path, weight) = match self.remote_agents(peer, remote, local_agents, criteria.excluded)
            {
                RemoteAgents::NoPath | RemoteAgents::AlsoLocal => continue,
                RemoteAgents::Good(path, weight) => (&mut choices.good, path, weight),
                RemoteAgents::Ejected(path, weight) => (&mut choices.fallback, path, weight),
            };
            if !path.target.has_share(tenant) {
                continue;
            }
            list.push(Candidate {
                target: path.target,
                weight,
                load: peer.load.clone(),
                location: Location::Remote(peer),
                through: path.through,
            });
        }
    }

    /// Classifies another node's agents as candidates for a request.
    pub(super) fn remote_agents(
        &self,
        peer: &RemoteRoute,
        all: &[RemoteRoute],
        local_agents: &[u32],
        excluded: &[Exclusion],
    ) -> RemoteAgents {
        let Some(path) = self.path_to(&peer.node, excluded) else { return RemoteAgents::NoPath };
        let weight = weight::remote(peer, all, local_agents);
        match weight {
            0 if peer.listed.good() > 0 => RemoteAgents::AlsoLocal,
            1.. if path.good && !path.target.is_suspect() => RemoteAgents::Good(path, weight),
            _ => RemoteAgents::Ejected(path, peer.listed.upstreams),
        }
    }

    /// Adds the local upstreams up to `priority` to `choices`. If the request can probe a half-open one, this starts
    /// the probe and returns it instead.
    ///
    /// A sticky request probes only an upstream with a lower priority number, or the agent that owns its key.
    /// [`Router::choose_healthy`] finds that owner later.
    fn add_local(
        &self,
        choices: &mut Choices<'_>,
        local: &Upstreams,
        criteria: Criteria<'_>,
        priority: u8,
    ) -> Option<InFlight> {
        for upstream in local.iter() {
            let target = &upstream.target;
            if upstream.priority > priority || !criteria.is_available(target) {
                continue;
            }
            let mut location = Location::Local(upstream.clone());
            let list = match CandidateState::of(upstream) {
                CandidateState::Good => &mut choices.good,
                CandidateState::HalfOpen if criteria.key.is_some() && upstream.priority == priority => {
                    location = Location::HalfOpen(upstream.clone());
                    &mut choices.good
                }
                CandidateState::HalfOpen => match self.begin_probe(upstream, criteria) {
                    Some(probe) => return Some(probe),
                    None => &mut choices.fallback,
                },
                CandidateState::NotAccepting => continue,
                _ => &mut choices.fallback,
            };
            let target = target.clone();
            let load = upstream.load.clone();
            list.push(Candidate { target, weight: 1, load, location, through: None });
        }
        None
    }

    /// Chooses a healthy candidate. Half-open ones that this request cannot probe move to the fallback list.
    fn choose_healthy(
        &self,
        choices: &mut Choices<'_>,
        criteria: Criteria<'_>,
        local_member: Option<RingMember>,
    ) -> Option<InFlight> {
        let Some(key) = criteria.key else {
            p2c::avoid(&mut choices.good, criteria.avoided());
            distance::prefer_near(&mut choices.good);
            let chosen = p2c::by_load(std::mem::take(&mut choices.good))?;
            return Some(self.enter(chosen));
        };

        while let Some(chosen) = p2c::by_key(&self.rings, key, local_member, &mut choices.good) {
            let Location::HalfOpen(upstream) = &chosen.location else { return Some(self.enter(chosen)) };
            match self.begin_probe(upstream, criteria) {
                Some(probe) => return Some(probe),
                None => choices.fallback.push(chosen),
            }
        }
        None
    }

    /// Chooses among the ejected and suspect candidates, when none is healthy.
    fn choose_fallback(
        &self,
        mut choices: Choices<'_>,
        criteria: Criteria<'_>,
        local_member: Option<RingMember>,
    ) -> Option<InFlight> {
        let chosen = match criteria.key {
            Some(key) => p2c::by_key(&self.rings, key, local_member, &mut choices.fallback),
            None => p2c::by_load(choices.fallback),
        };
        Some(self.enter(chosen?))
    }

    /// Returns this node's ring member, if it has too many agents to list them to other nodes.
    fn local_ring_member(&self, local: &[Arc<Upstream>]) -> Option<RingMember> {
        let listed = registry::listed(local);
        let unlisted = listed.good() > 0 && listed.agents().next().is_none();
        unlisted.then(|| RingMember::node(self.table.local_id().as_str(), listed.good()))
    }

    /// Starts a half-open probe, if the request qualifies and no other probe is running.
    fn begin_probe(&self, upstream: &Arc<Upstream>, criteria: Criteria<'_>) -> Option<InFlight> {
        let is_avoided =
            upstream.target.kind().agent_key().is_some_and(|key| criteria.avoided().contains(&key));
        if is_avoided || !(criteria.repeatable || is_overdue(upstream)) {
            return None;
        }
        self.probe(upstream)
    }

    /// Starts a probe of any half-open upstream, even if the request is not repeatable.
    fn probe_any_half_open(
        &self,
        local: &Upstreams,
        criteria: Criteria<'_>,
        priority: u8,
    ) -> Option<InFlight> {
        for upstream in local.iter() {
            if upstream.priority <= priority
                && criteria.is_available(&upstream.target)
                && CandidateState::of(upstream) == CandidateState::HalfOpen
                && let Some(probe) = self.probe(upstream)
            {
                return Some(probe);
            }
        }
        None
    }

    fn probe(&self, upstream: &Arc<Upstream>) -> Option<InFlight> {
        let timeout = self.registry.begin_probe(upstream)?;
        Some(InFlight::local_probe(&self.registry, upstream.clone(), timeout))
    }

    /// Counts the request as in flight at the chosen candidate.
    fn enter(&self, chosen: Candidate<'_>) -> InFlight {
        match chosen.location {
            Location::Local(upstream) | Location::HalfOpen(upstream) => {
                InFlight::local(&self.registry, upstream)
            }
            Location::Remote(_) => InFlight::remote(chosen.target, chosen.load, chosen.through),
        }
    }

    /// Returns the best path to a node: its direct link if healthy, else the least loaded healthy link to a node that
    /// is linked to it, else the suspect direct link, or `None` if none is available.
    pub(super) fn path_to(&self, node: &Arc<RemoteNode>, excluded: &[Exclusion]) -> Option<NodePath> {
        let available = |target: &Arc<Target>| is_available(excluded, target, None);
        if let Some(target) = self.links.good(node) {
            return available(&target).then_some(NodePath { target, through: None, good: true });
        }

        let detours = self.table.linked_to(node).into_iter().filter_map(|via| self.links.good(&via));
        let available_detour = |target: &Arc<Target>| is_available(excluded, target, Some(node));
        if let Some(target) = detours.filter(available_detour).min_by_key(|target| target.inflight()) {
            return Some(NodePath { target, through: Some(node.clone()), good: true });
        }

        let target = self.links.target(node).filter(available)?;
        Some(NodePath { target, through: None, good: false })
    }
}

/// Weighs the local candidates so that an agent with several tunnels counts once. Returns the agent key of each healthy
/// one.
fn weigh_local(candidates: &mut [Candidate<'_>]) -> Vec<u32> {
    let healthy = candidates.iter().filter(|candidate| matches!(candidate.location, Location::Local(_)));
    let agents: Vec<_> = healthy.filter_map(|candidate| candidate.target.kind().agent_key()).collect();
    for candidate in candidates {
        candidate.weight = weight::local(candidate.target.kind().agent_key(), &agents);
    }
    agents
}

/// Returns whether a half-open upstream has waited [`PROBE_WAIT`] for a repeatable request.
fn is_overdue(upstream: &Upstream) -> bool {
    let state = upstream.health.lock().state(Instant::now());
    matches!(state, HealthState::HalfOpen(since) if since >= PROBE_WAIT)
}
