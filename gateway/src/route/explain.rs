//! A dry run of [`Router::select`]: every candidate for an endpoint, with its state and share of traffic.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use piko_wire::{NodeId, RouteId};
use tokio::time::Instant;

use super::outlier::Fault;
use super::pick::{NodePath, RemoteAgents};
use super::state::CandidateState;
use super::target::Kind;
use super::upstream::Upstream;
use super::{Router, distance, weight};
use crate::cluster::RemoteRoute;

/// One candidate of an endpoint, as operators see it.
#[derive(Debug)]
pub(crate) struct CandidateView {
    pub to: CandidateTarget,
    pub state: CandidateState,
    /// The candidate's share of new requests, from 0 to 1.
    pub share: f64,
    /// The number of requests in flight on the candidate's tunnel or link, for all endpoints.
    pub inflight: usize,
    /// The priority, where 0 is preferred. Another node has the lowest number among its upstreams that are not ejected.
    pub priority: u8,
    /// Whether the listener has access rules of its own. This is `None` for another node, which does not advertise
    /// them.
    pub has_policy: Option<bool>,
    weight: u32,
    /// The number of this endpoint's requests that are in flight at the candidate.
    load: usize,
    is_far: bool,
}

/// The agent or node behind a candidate.
#[derive(Debug)]
pub(crate) enum CandidateTarget {
    /// An agent of this node.
    Local {
        /// The ID from the agent's handshake.
        agent: String,
        /// The remote address of its connection.
        addr: SocketAddr,
        /// The agent's health check reports the service as down.
        down: bool,
        /// The reason for the upstream's ejection, and the time until it becomes half-open.
        ejection: Option<(Fault, Duration)>,
    },
    /// The agents of another node.
    Node {
        id: NodeId,
        /// The number of its upstreams, including ejected ones.
        upstreams: u32,
        ejected: u32,
        /// The intermediate node, if the direct link is down.
        through: Option<NodeId>,
    },
}

impl Router {
    /// Returns all candidates, local ones first. With `has_affinity`, distance plays no part.
    pub(crate) fn candidates(&self, route: &RouteId, has_affinity: bool) -> Vec<CandidateView> {
        let local = self.registry.lookup(route);
        let local = local.as_deref().unwrap_or_default();
        let remote = self.table.remote(route);
        let remote = remote.as_deref().unwrap_or_default();

        let good = local.iter().filter(|upstream| CandidateState::of(upstream) == CandidateState::Good);
        let local_agents: Vec<_> = good.filter_map(|upstream| upstream.target.kind().agent_key()).collect();
        let mut views: Vec<_> =
            local.iter().filter_map(|upstream| local_view(upstream, &local_agents)).collect();
        views.extend(remote.iter().map(|peer| self.remote_view(peer, remote, &local_agents)));

        mark_standbys(&mut views, self.active_priority(local, remote, &[], &[]));
        if !has_affinity {
            mark_far(&mut views);
        }
        assign_shares(&mut views);
        views
    }

    fn remote_view(&self, peer: &RemoteRoute, all: &[RemoteRoute], local_agents: &[u32]) -> CandidateView {
        let (state, path, weight) = match self.remote_agents(peer, all, local_agents, &[]) {
            RemoteAgents::NoPath => (CandidateState::NoLink, None, 0),
            RemoteAgents::AlsoLocal => (CandidateState::AlsoLocal, None, 0),
            RemoteAgents::Good(path, weight) => (CandidateState::Good, Some(path), weight),
            RemoteAgents::Ejected(path, weight) => {
                let is_suspect = !path.good || path.target.is_suspect();
                let state = if is_suspect { CandidateState::Suspect } else { CandidateState::Ejected };
                (state, Some(path), weight)
            }
        };

        let to = CandidateTarget::Node {
            id: peer.node.id.clone(),
            upstreams: peer.listed.upstreams,
            ejected: peer.listed.out,
            through: path.as_ref().and_then(intermediate_node),
        };
        let is_far = path.as_ref().is_some_and(|path| path.target.is_far());
        let inflight = path.map_or(0, |path| path.target.inflight());
        CandidateView {
            to,
            state,
            share: 0.0,
            inflight,
            priority: peer.listed.priority,
            has_policy: None,
            weight,
            load: peer.load.load(Relaxed),
            is_far,
        }
    }
}

/// Marks the healthy candidates whose priority number is above the `active` one.
fn mark_standbys(views: &mut [CandidateView], active: u8) {
    for view in views {
        if view.state == CandidateState::Good && view.priority > active {
            view.state = CandidateState::Standby;
        }
    }
}

/// Marks the healthy candidates behind far links, if a near candidate has room.
fn mark_far(views: &mut [CandidateView]) {
    let has_near_room = views.iter().any(|view| {
        view.state == CandidateState::Good
            && distance::keeps_traffic_near(view.is_far, view.load, view.weight)
    });
    if !has_near_room {
        return;
    }
    for view in views {
        if view.state == CandidateState::Good && view.is_far {
            view.state = CandidateState::Far;
        }
    }
}

/// Divides the traffic by weight among the healthy candidates or, if there are none, among the fallbacks.
fn assign_shares(views: &mut [CandidateView]) {
    let has_healthy = views.iter().any(|view| view.state == CandidateState::Good);
    let effective_weight = |view: &CandidateView| match view.state {
        CandidateState::Good => f64::from(view.weight),
        CandidateState::HalfOpen | CandidateState::Ejected | CandidateState::Suspect if !has_healthy => {
            f64::from(view.weight)
        }
        _ => 0.0,
    };
    let total: f64 = views.iter().map(effective_weight).sum();
    for view in views {
        view.share = if total > 0.0 { effective_weight(view) / total } else { 0.0 };
    }
}

/// Returns the node that a detour passes through, or `None` for a direct path.
fn intermediate_node(path: &NodePath) -> Option<NodeId> {
    match path.target.kind() {
        Kind::Node { id } if path.through.is_some() => Some(id.clone()),
        Kind::Node { .. } | Kind::Agent { .. } => None,
    }
}

fn local_view(upstream: &Upstream, local_agents: &[u32]) -> Option<CandidateView> {
    let Kind::Agent { addr, agent_id, key, .. } = upstream.target.kind() else { return None };
    let state = CandidateState::of(upstream);
    let weight = if state == CandidateState::Good { weight::local(Some(*key), local_agents) } else { 1 };
    let now = Instant::now();
    let ejection = upstream.ejection();
    let to = CandidateTarget::Local {
        agent: agent_id.clone(),
        addr: *addr,
        down: upstream.is_down(),
        ejection: ejection.map(|ejection| (ejection.fault, ejection.until.saturating_duration_since(now))),
    };
    Some(CandidateView {
        to,
        state,
        share: 0.0,
        inflight: upstream.target.inflight(),
        priority: upstream.priority,
        has_policy: Some(upstream.policy.is_some()),
        weight,
        load: upstream.load.load(Relaxed),
        is_far: false,
    })
}
