//! Load balancing among candidates: power of two choices, or consistent hashing for sticky clients.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use piko_cluster::Load;
use rand::RngExt as _;

use super::affinity::{Key, RingMember, Rings};
use super::target::Target;
use super::upstream::Upstream;
use crate::cluster::{RemoteNode, RemoteRoute};

/// A target, weighted by the upstreams behind it.
pub(super) struct Candidate<'a> {
    pub(super) target: Arc<Target>,
    pub(super) weight: u32,
    pub(super) load: Load,
    pub(super) location: Location<'a>,
    /// The final node, if the link leads to an intermediate one.
    pub(super) through: Option<Arc<RemoteNode>>,
}

/// The location of a candidate.
pub(super) enum Location<'a> {
    /// An agent of this node.
    Local(Arc<Upstream>),
    /// An agent of this node that was ejected and awaits a probe.
    HalfOpen(Arc<Upstream>),
    /// Another node and its agents.
    Remote(&'a RemoteRoute),
}

/// The candidates for a request, divided by health.
#[derive(Default)]
pub(super) struct Choices<'a> {
    pub(super) good: Vec<Candidate<'a>>,
    /// Ejected or suspect candidates. If none is healthy, trying one of these is better than failing the request.
    pub(super) fallback: Vec<Candidate<'a>>,
}

impl Candidate<'_> {
    /// Returns the ring members behind this candidate. `local_member` represents all local agents if they are too many
    /// to list.
    fn members(&self, local_member: Option<RingMember>) -> impl Iterator<Item = RingMember> {
        let (local, remote) = match &self.location {
            Location::Local(_) | Location::HalfOpen(_) => (local_member.or_else(|| self.agent()), None),
            Location::Remote(peer) => (None, Some(RingMember::of(peer.node.id.as_str(), &peer.listed))),
        };
        local.into_iter().chain(remote.into_iter().flatten())
    }

    fn agent(&self) -> Option<RingMember> {
        self.target.kind().agent_key().map(RingMember::Agent)
    }

    /// Returns how many of the candidate's agents are among `keys`. A node that has too many agents to list them counts
    /// as having none of the keys.
    fn overlap(&self, keys: &[u32]) -> Overlap {
        let is_among = |member| matches!(member, RingMember::Agent(key) if keys.contains(&key));
        if !self.members(None).any(is_among) {
            Overlap::None
        } else if self.members(None).all(is_among) {
            Overlap::All
        } else {
            Overlap::Some
        }
    }
}

/// How many of a candidate's agents a request avoids. The order of the variants is that of preference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Overlap {
    None,
    Some,
    All,
}

/// Keeps the candidates that are least likely to lead to the `avoided` agents. A node that lists one of those among
/// others is not safe, because it may have ejected the others since.
pub(super) fn avoid(candidates: &mut Vec<Candidate<'_>>, avoided: &[u32]) {
    if avoided.is_empty() {
        return;
    }
    let least = candidates.iter().map(|candidate| candidate.overlap(avoided)).min();
    candidates.retain(|candidate| Some(candidate.overlap(avoided)) == least);
}

/// Draws two candidates by weight and returns the one with the lower load per weight.
pub(super) fn by_load(mut candidates: Vec<Candidate<'_>>) -> Option<Candidate<'_>> {
    let first = draw(&mut candidates)?;
    let Some(second) = draw(&mut candidates) else { return Some(first) };

    // Cross-multiplying compares the loads per weight without dividing.
    let first_load = first.load.load(Relaxed) as u64 * u64::from(second.weight);
    let second_load = second.load.load(Relaxed) as u64 * u64::from(first.weight);
    Some(if first_load <= second_load { first } else { second })
}

/// Removes and returns the candidate for the agent that owns the key: a local tunnel, else the least loaded node.
pub(super) fn by_key<'a>(
    rings: &Rings,
    key: Key,
    local_member: Option<RingMember>,
    candidates: &mut Vec<Candidate<'a>>,
) -> Option<Candidate<'a>> {
    let is_local =
        |candidate: &Candidate| matches!(candidate.location, Location::Local(_) | Location::HalfOpen(_));
    let members = candidates.iter().flat_map(|candidate| candidate.members(local_member)).collect();
    let mut owner = rings.owner(members, key)?;
    let owner_is_local = local_member == Some(owner);
    if owner_is_local {
        // This node is a single member of the cluster-wide ring. A second ring selects among its agents.
        owner = rings.owner(candidates.iter().filter_map(Candidate::agent).collect(), key)?;
    }

    let reaches_owner = |candidate: &Candidate| {
        if owner_is_local {
            candidate.agent() == Some(owner)
        } else {
            candidate.members(local_member).any(|member| member == owner)
        }
    };
    let matching = candidates.iter().enumerate().filter(|(_, candidate)| reaches_owner(candidate));
    let (at, _) =
        matching.min_by_key(|(_, candidate)| (!is_local(candidate), candidate.load.load(Relaxed)))?;
    Some(candidates.swap_remove(at))
}

/// Removes and returns a random candidate, with probability proportional to its weight.
fn draw<'a>(candidates: &mut Vec<Candidate<'a>>) -> Option<Candidate<'a>> {
    let total: u64 = candidates.iter().map(|candidate| u64::from(candidate.weight)).sum();
    if total == 0 {
        return None;
    }

    let mut remaining = rand::rng().random_range(0..total);
    for index in 0..candidates.len() {
        let weight = u64::from(candidates[index].weight);
        if remaining < weight {
            return Some(candidates.swap_remove(index));
        }
        remaining -= weight;
    }
    None
}
