//! One upstream out of those there are: of two drawn at random the one with less to do, or the one that has the
//! client's key.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use piko_cluster::Load;
use rand::Rng as _;

use super::affinity::{Key, Rings, RingMember};
use super::target::Target;
use super::upstream::Upstream;
use crate::cluster::{RemoteNode, RemoteRoute};

/// One choice: a target and how many upstreams stand behind it.
pub(super) struct Candidate<'a> {
    pub(super) target: Arc<Target>,
    pub(super) weight: u32,
    pub(super) load: Load,
    pub(super) location: Location<'a>,
    /// The node that the link's far end passes the request on to.
    pub(super) through: Option<Arc<RemoteNode>>,
}

/// Where a candidate is, and what is known of it there.
pub(super) enum Location<'a> {
    /// An agent of this node.
    Local(Arc<Upstream>),
    /// The same. It was set aside, and a request is to find out whether it works again.
    HalfOpen(Arc<Upstream>),
    /// Another node, with these agents.
    Remote(&'a RemoteRoute),
}

/// The ways a request could take, the better ones apart.
#[derive(Default)]
pub(super) struct Choices<'a> {
    pub(super) good: Vec<Candidate<'a>>,
    /// For want of good ones: set aside, or on a tunnel that is doubted, but a request may do better there than
    /// nowhere.
    pub(super) fallback: Vec<Candidate<'a>>,
}

impl Candidate<'_> {
    /// The agents that it leads to. `own`: the seat of this node, where its agents are too many to have one each.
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
}

/// Of two candidates drawn by weight, the one with less to do for its weight.
pub(super) fn by_load(mut candidates: Vec<Candidate<'_>>) -> Option<Candidate<'_>> {
    let first = draw(&mut candidates)?;
    let Some(second) = draw(&mut candidates) else { return Some(first) };
    // a / wa <= b / wb, without dividing
    let load = |of: &Candidate, other: &Candidate| of.load.load(Relaxed) as u64 * u64::from(other.weight);
    Some(if load(&first, &second) <= load(&second, &first) { first } else { second })
}

/// Takes the way to the agent that has the key: the tunnel here, else the node with the least to do.
pub(super) fn by_key<'a>(
    rings: &Rings,
    key: Key,
    local_member: Option<RingMember>,
    candidates: &mut Vec<Candidate<'a>>,
) -> Option<Candidate<'a>> {
    let is_local = |candidate: &Candidate| matches!(candidate.location, Location::Local(_) | Location::HalfOpen(_));
    let members = candidates.iter().flat_map(|candidate| candidate.members(local_member)).collect();
    let mut owner = rings.owner(members, key)?;
    let owner_is_local = local_member == Some(owner);
    if owner_is_local {
        // On the ring of all nodes this one has a single place. Which of its agents it is, a ring of theirs says.
        owner = rings.owner(candidates.iter().filter_map(Candidate::agent).collect(), key)?;
    }
    let reaches_owner = |candidate: &Candidate| match owner_is_local {
        true => candidate.agent() == Some(owner),
        false => candidate.members(local_member).any(|member| member == owner),
    };
    let matching = candidates.iter().enumerate().filter(|(_, candidate)| reaches_owner(candidate));
    let (at, _) = matching.min_by_key(|(_, candidate)| (!is_local(candidate), candidate.load.load(Relaxed)))?;
    Some(candidates.swap_remove(at))
}

/// Takes one candidate out, each as likely as its weight.
fn draw<'a>(candidates: &mut Vec<Candidate<'a>>) -> Option<Candidate<'a>> {
    let total: u64 = candidates.iter().map(|c| u64::from(c.weight)).sum();
    if total == 0 {
        return None;
    }
    let mut at = rand::rng().random_range(0..total);
    let index = candidates.iter().position(|c| {
        let hit = at < u64::from(c.weight);
        at = at.saturating_sub(u64::from(c.weight));
        hit
    })?;
    Some(candidates.swap_remove(index))
}
