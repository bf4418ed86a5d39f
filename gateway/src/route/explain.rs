//! A dry run of [`Router::select`]: every candidate for an endpoint, with its state and share of traffic.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use piko_wire::{NodeId, RouteId};
use tokio::time::Instant;

use super::outlier::Fault;
use super::pick::RemoteAgents;
use super::state::CandidateState;
use super::target::Kind;
use super::upstream::Upstream;
use super::{Router, distance, weight};
use crate::cluster::RemoteRoute;

#[derive(Debug)]
pub(crate) struct CandidateView {
    /// The agent or node.
    pub to: CandidateTarget,
    pub state: CandidateState,
    /// Its share of new requests, from 0 to 1.
    pub share: f64,
    /// Requests in flight on its tunnel or link.
    pub inflight: usize,
    /// 0 is preferred. For another node, the lowest number among its upstreams that are not ejected.
    pub priority: u8,
    /// Whether the listener has access rules of its own. `None` for another node, which does not advertise them.
    pub has_policy: Option<bool>,
    weight: u32,
    /// The requests of this endpoint that are in flight there.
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
        /// Why it was ejected, and the time until it becomes half-open.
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
    /// All candidates, local ones first. With `has_affinity`, distance plays no part.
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
        let active = self.active_priority(local, remote, &[], &[]);
        for view in &mut views {
            if view.state == CandidateState::Good && view.priority > active {
                view.state = CandidateState::Standby;
            }
        }
        let keeps_traffic_near = |view: &CandidateView| {
            view.state == CandidateState::Good
                && distance::keeps_traffic_near(view.is_far, view.load, view.weight)
        };
        if !has_affinity && views.iter().any(keeps_traffic_near) {
            for view in &mut views {
                if view.state == CandidateState::Good && view.is_far {
                    view.state = CandidateState::Far;
                }
            }
        }
        // If no candidate is healthy, the fallbacks share the traffic.
        let gets_traffic = |state| match views.iter().any(|view| view.state == CandidateState::Good) {
            true => state == CandidateState::Good,
            false => {
                matches!(state, CandidateState::HalfOpen | CandidateState::Ejected | CandidateState::Suspect)
            }
        };
        let weights =
            views.iter().map(|view| if gets_traffic(view.state) { f64::from(view.weight) } else { 0.0 });
        let weights: Vec<_> = weights.collect();
        let all: f64 = weights.iter().sum();
        for (view, weight) in views.iter_mut().zip(weights) {
            view.share = if all > 0.0 { weight / all } else { 0.0 };
        }
        views
    }

    fn remote_view(&self, peer: &RemoteRoute, all: &[RemoteRoute], local_agents: &[u32]) -> CandidateView {
        let (state, path, weight) = match self.remote_agents(peer, all, local_agents, &[]) {
            RemoteAgents::NoPath => (CandidateState::NoLink, None, 0),
            RemoteAgents::AlsoLocal => (CandidateState::AlsoLocal, None, 0),
            RemoteAgents::Good(path, weight) => (CandidateState::Good, Some(path), weight),
            RemoteAgents::Ejected(path, weight) => {
                let suspect = !path.good || path.target.is_suspect();
                (if suspect { CandidateState::Suspect } else { CandidateState::Ejected }, Some(path), weight)
            }
        };
        let through = path.as_ref().and_then(|path| path.through.as_ref());
        let to = CandidateTarget::Node {
            id: peer.node.id.clone(),
            upstreams: peer.listed.upstreams,
            ejected: peer.listed.out,
            through: through.and(path.as_ref()).and_then(|path| match path.target.kind() {
                Kind::Node { id } => Some(id.clone()),
                Kind::Agent { .. } => None,
            }),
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
