//! Which upstream takes a request now: local and remote together, of two the one with less to do.

use std::sync::Arc;
use std::time::Duration;

use piko_wire::RouteKey;
use tokio::time::Instant;

use super::affinity::Seat;
use super::outlier::HealthState;
use super::p2c;
use super::p2c::{Candidate, Choices, Place};
use super::registry::{self, Upstreams};
use super::state::CandidateState;
use super::upstream::{Mark, Upstream};
use super::{Criteria, Exclusion, InFlight, Resend, Router, Target, is_fresh, weight};
use crate::cluster::{RemoteNode, RemoteRoute};

/// How long an upstream that is due waits for a request which may be repeated elsewhere. Then any request tries it.
const TRIAL_PATIENCE: Duration = Duration::from_secs(5);

/// A way to another node.
pub(super) struct Way {
    /// The link to take, to the node itself or to one that passes the request on.
    pub(super) target: Arc<Target>,
    /// The node to be reached, where the link is to another one that has a link to it.
    pub(super) through: Option<Arc<RemoteNode>>,
    /// What is sent on the link is answered.
    pub(super) good: bool,
}

/// The agents of another node, as a request sees them, and what they weigh.
pub(super) enum RemoteAgents {
    /// No way that was not tried leads there.
    NoWay,
    /// They are here, too: nobody goes a long way round to them.
    AlsoHere,
    /// One of the good choices.
    Good(Way, u32),
    /// For want of good ones.
    Ejected(Way, u32),
}

impl Router {
    /// An upstream for a relayed request. `None` also if all here are set aside and the request can go to a node with a good one.
    pub(super) fn pick_local(
        &self,
        route: &RouteKey,
        criteria: Criteria<'_>,
        resend: Resend,
    ) -> Option<InFlight> {
        let mut choices = Choices::default();
        let local = self.registry.lookup(route)?;
        if let Some(probe) = self.add_local(&mut choices, &local, criteria) {
            return Some(probe);
        }
        if let Some(good) = self.settle(&mut choices, criteria, None) {
            return Some(good);
        }
        if resend != Resend::Possible
            && let Some(probe) = self.try_any_due(&local, criteria)
        {
            return Some(probe);
        }
        let remote = self.table.remote(route);
        let mut remote = remote.iter().flat_map(|routes| routes.iter());
        let better_elsewhere = resend != Resend::Impossible && remote.any(|there| there.listed.good() > 0);
        if better_elsewhere { None } else { self.settle_aside(choices, criteria, None) }
    }

    pub(super) fn pick(&self, route: &RouteKey, criteria: Criteria<'_>) -> Option<InFlight> {
        let local = self.registry.lookup(route);
        let remote = self.table.remote(route);
        // The usual case, without a list of choices. A doubted tunnel is taken, too: there is no other.
        if let (Some(local), None) = (&local, &remote)
            && let [only] = &local[..]
            && only.mark() == Mark::In
        {
            return criteria
                .is_fresh(&only.target)
                .then(|| InFlight::here(&self.registry, only.clone(), None));
        }
        let mut choices = Choices::default();
        if let Some(local) = &local
            && let Some(probe) = self.add_local(&mut choices, local, criteria)
        {
            return Some(probe);
        }
        let remote = remote.as_deref().unwrap_or_default();
        let works = |one: &&Candidate| matches!(one.place, Place::Here(_));
        let here = choices.good.iter().filter(works);
        let here: Vec<_> = here.filter_map(|one| one.target.kind().agent_key()).collect();
        for one in &mut choices.good {
            one.weight = weight::local(one.target.kind().agent_key(), &here);
        }
        for there in remote {
            let (list, Way { target, through, .. }, weight) =
                match self.away(there, remote, &here, criteria.tried) {
                    RemoteAgents::NoWay | RemoteAgents::AlsoHere => continue,
                    RemoteAgents::Good(way, weight) => (&mut choices.good, way, weight),
                    RemoteAgents::Ejected(way, weight) => (&mut choices.aside, way, weight),
                };
            list.push(Candidate {
                target,
                weight,
                load: there.load.clone(),
                place: Place::Away(there),
                through,
            });
        }
        let own = criteria.key.and(local.as_deref()).and_then(|local| self.own_seat(local));
        self.settle(&mut choices, criteria, own).or_else(|| self.settle_aside(choices, criteria, own))
    }

    /// How another node's agents stand with a request that may go to them.
    pub(super) fn away(
        &self,
        there: &RemoteRoute,
        all: &[RemoteRoute],
        here: &[u32],
        tried: &[Exclusion],
    ) -> RemoteAgents {
        let Some(way) = self.way(&there.node, tried) else { return RemoteAgents::NoWay };
        let good = weight::remote(there, all, here);
        match good {
            0 if there.listed.good() > 0 => RemoteAgents::AlsoHere,
            1.. if way.good && !way.target.is_suspect() => RemoteAgents::Good(way, good),
            _ => RemoteAgents::Ejected(way, there.listed.upstreams),
        }
    }

    /// The upstreams of this node. One that was set aside and is due takes the request at once, if it may: a client
    /// that belongs to another agent stays there.
    fn add_local(
        &self,
        choices: &mut Choices<'_>,
        local: &Upstreams,
        criteria: Criteria<'_>,
    ) -> Option<InFlight> {
        for upstream in local.iter() {
            let target = &upstream.target;
            if !criteria.is_fresh(target) {
                continue;
            }
            let mut place = Place::Here(upstream.clone());
            let list = match CandidateState::of(upstream) {
                CandidateState::Good => &mut choices.good,
                CandidateState::HalfOpen if criteria.key.is_some() => {
                    place = Place::HalfOpen(upstream.clone());
                    &mut choices.good
                }
                CandidateState::HalfOpen => match self.begin_probe(upstream, criteria) {
                    Some(probe) => return Some(probe),
                    None => &mut choices.aside,
                },
                CandidateState::Leaving => continue,
                _ => &mut choices.aside,
            };
            let (target, load) = (target.clone(), upstream.load.clone());
            list.push(Candidate { target, weight: 1, load, place, through: None });
        }
        None
    }

    /// One of the good choices. Those that turn out not to be are among the others then.
    fn settle(
        &self,
        choices: &mut Choices<'_>,
        criteria: Criteria<'_>,
        own: Option<Seat>,
    ) -> Option<InFlight> {
        let Some(key) = criteria.key else {
            return p2c::by_load(std::mem::take(&mut choices.good)).map(|chosen| self.enter(chosen));
        };
        while let Some(chosen) = p2c::by_key(&self.rings, key, own, &mut choices.good) {
            let Place::HalfOpen(upstream) = &chosen.place else { return Some(self.enter(chosen)) };
            match self.begin_probe(upstream, criteria) {
                Some(probe) => return Some(probe),
                None => choices.aside.push(chosen),
            }
        }
        None
    }

    /// One of the choices for want of good ones.
    fn settle_aside(
        &self,
        mut choices: Choices<'_>,
        criteria: Criteria<'_>,
        own: Option<Seat>,
    ) -> Option<InFlight> {
        let chosen = match criteria.key {
            Some(key) => p2c::by_key(&self.rings, key, own, &mut choices.aside),
            None => p2c::by_load(choices.aside),
        };
        chosen.map(|chosen| self.enter(chosen))
    }

    /// The place of this node on a ring, where its agents are more than other nodes are told of.
    fn own_seat(&self, local: &[Arc<Upstream>]) -> Option<Seat> {
        let listed = registry::listed(local);
        let crowd = listed.good() > 0 && listed.agents().next().is_none();
        crowd.then(|| Seat::node(self.table.local_id().as_str(), listed.good()))
    }

    /// Has the request find out whether an upstream that was set aside works again, if it may and no other does.
    fn begin_probe(&self, upstream: &Arc<Upstream>, criteria: Criteria<'_>) -> Option<InFlight> {
        if !(criteria.repeatable || is_overdue(upstream)) {
            return None;
        }
        self.probe(upstream)
    }

    /// Has a request try an upstream that is due, whatever its method.
    fn try_any_due(&self, local: &Upstreams, criteria: Criteria<'_>) -> Option<InFlight> {
        let mut due = local.iter().filter(|one| {
            criteria.is_fresh(&one.target) && CandidateState::of(one) == CandidateState::HalfOpen
        });
        due.find_map(|one| self.probe(one))
    }

    fn probe(&self, upstream: &Arc<Upstream>) -> Option<InFlight> {
        let patience = self.registry.begin_probe(upstream)?;
        Some(InFlight::here(&self.registry, upstream.clone(), Some(patience)))
    }

    fn enter(&self, chosen: Candidate<'_>) -> InFlight {
        match chosen.place {
            Place::Here(upstream) | Place::HalfOpen(upstream) => {
                InFlight::here(&self.registry, upstream, None)
            }
            Place::Away(_) => InFlight::away(chosen.target, chosen.load, chosen.through),
        }
    }

    /// The way to another node: its link, while that is good; else the least busy of the good links to nodes that have
    /// a link to it; else its link, which may be better than nothing. None where all of that was tried.
    pub(super) fn way(&self, node: &Arc<RemoteNode>, tried: &[Exclusion]) -> Option<Way> {
        let fresh = |target: &Arc<Target>| is_fresh(tried, target, None);
        if let Some(target) = self.links.good(node) {
            return fresh(&target).then_some(Way { target, through: None, good: true });
        }
        let around = self.table.linked_to(node).into_iter().filter_map(|via| self.links.good(&via));
        let fresh_around = |target: &Arc<Target>| is_fresh(tried, target, Some(node));
        if let Some(target) = around.filter(fresh_around).min_by_key(|target| target.inflight()) {
            return Some(Way { target, through: Some(node.clone()), good: true });
        }
        let target = self.links.target(node).filter(fresh)?;
        Some(Way { target, through: None, good: false })
    }
}

/// It has waited long enough for a request that could go elsewhere.
fn is_overdue(upstream: &Upstream) -> bool {
    let standing = upstream.health.lock().standing(Instant::now());
    matches!(standing, HealthState::HalfOpen(since) if since >= TRIAL_PATIENCE)
}
