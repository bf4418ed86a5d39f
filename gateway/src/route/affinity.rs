//! The same agent for the same client: a consistent hash over agents, the same on every node.
//!
//! ```text
//!            key ──► hash
//!    ────a──b──▼──────c──a────b──c────   each agent has 160 points (ketama, as NGINX's `hash … consistent`);
//!                     └ c has the key    the next point clockwise says which one has the key
//! ```
//! Agents are told apart by the key of their id, which an agent keeps for as long as its process runs: a tunnel that is
//! dialled anew, to the same node or another, changes nothing. Where one leaves, its keys go to those next to its
//! points and no other key moves; where one comes, it takes about as many from each.
//!
//! A node with more agents for an endpoint than it tells the others of takes one place on the ring, by its own id and with
//! their number as weight, and then chooses among them by a ring of their own. So all nodes agree, still.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use http::HeaderValue;
use parking_lot::RwLock;
use piko_cluster::Listing;
use pingora_ketama::{Bucket, Continuum};

use super::target::agent_key;

/// Rings that are kept, each of the agents that some endpoints have: some 1.3 KiB an agent. One is made anew in 10 µs an
/// agent.
const MAX_CACHED_RINGS: usize = 256;
/// A node's weight at most. What is above it says nothing more of how many keys it should have, and costs points.
const MAX_WEIGHT: u32 = 64;

/// The hash of the cookie, header or address by which a client is known again. Nodes tell each other only the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key(u64);

impl Key {
    /// The key of a cookie's or header's value, an address, or a login's name (FNV-1a: the same on all nodes,
    /// whatever their version).
    pub(crate) fn of(bytes: &[u8]) -> Key {
        let hash = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        Key(bytes.iter().fold(0xcbf2_9ce4_8422_2325, hash))
    }

    /// Reads what another node has written. Returns `None` if that is no key.
    pub(crate) fn read(value: &HeaderValue) -> Option<Key> {
        u64::from_str_radix(value.to_str().ok()?, 16).ok().map(Key)
    }

    /// The key as another node reads it.
    pub(crate) fn write(self) -> HeaderValue {
        HeaderValue::try_from(format!("{:016x}", self.0)).unwrap_or(HeaderValue::from_static("0"))
    }
}

/// An owner of keys: it has points on a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum RingMember {
    /// An agent, by its key.
    Agent(u32),
    /// A node whose agents are too many to be told.
    Node { key: u32, weight: u32 },
}

impl RingMember {
    /// The seat of a node whose agents are too many to be told.
    pub(crate) fn node(id: &str, agents: u32) -> RingMember {
        RingMember::Node { key: agent_key(id), weight: agents.clamp(1, MAX_WEIGHT) }
    }

    /// The seats of the agents that a node has for an endpoint.
    pub(crate) fn of(id: &str, listed: &Listing) -> impl Iterator<Item = RingMember> {
        let unlisted = listed.agents().next().is_none().then(|| RingMember::node(id, listed.good()));
        listed.agents().map(RingMember::Agent).chain(unlisted)
    }

    /// ketama's points are made from an address: this one is made up from the key, and belongs to no machine.
    fn addr(self) -> SocketAddr {
        let (key, port) = match self {
            RingMember::Agent(key) => (key, 0),
            RingMember::Node { key, .. } => (key, 1),
        };
        (Ipv4Addr::from(key), port).into()
    }

    fn bucket(self) -> Bucket {
        let weight = match self {
            RingMember::Agent(_) => 1,
            RingMember::Node { weight, .. } => weight,
        };
        Bucket::new(self.addr(), weight)
    }
}

/// The rings of one node, by the seats on them: endpoints with the same agents share one.
#[derive(Default)]
pub(crate) struct Rings {
    cache: RwLock<HashMap<Box<[RingMember]>, Arc<Continuum>>>,
}

impl Rings {
    /// The seat that has the key. Returns `None` if there are no seats.
    pub(crate) fn owner(&self, mut members: Vec<RingMember>, key: Key) -> Option<RingMember> {
        members.sort_unstable();
        members.dedup();
        if let [] | [_] = &members[..] {
            return members.first().copied();
        }
        let addr = self.ring(&members).node(&key.0.to_be_bytes())?;
        members.into_iter().find(|member| member.addr() == addr)
    }

    fn ring(&self, members: &[RingMember]) -> Arc<Continuum> {
        if let Some(ring) = self.cache.read().get(members) {
            return ring.clone();
        }
        let buckets: Vec<_> = members.iter().map(|member| member.bucket()).collect();
        let ring = Arc::new(Continuum::new(&buckets));
        let mut cache = self.cache.write();
        if cache.len() >= MAX_CACHED_RINGS {
            // All at once: an order of last use would cost each request something, and a ring is soon made anew.
            cache.clear();
        }
        // Another thread may have made the same ring meanwhile: either will do.
        cache.insert(members.into(), ring.clone());
        ring
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    const KEYS: u64 = 2_000;

    fn keys() -> impl Iterator<Item = Key> {
        (0..KEYS).map(|n| Key::of(format!("client-{n}").as_bytes()))
    }

    fn agents() -> impl Strategy<Value = Vec<RingMember>> {
        let members = proptest::collection::hash_set(any::<u32>(), 2..12);
        members.prop_map(|keys: HashSet<u32>| keys.into_iter().map(RingMember::Agent).collect())
    }

    fn owners(members: &[RingMember]) -> Vec<Option<RingMember>> {
        let rings = Rings::default();
        keys().map(|key| rings.owner(members.to_vec(), key)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn removing_an_agent_moves_only_its_keys(members in agents(), which in any::<prop::sample::Index>()) {
            let removed = members[which.index(members.len())];
            let rest: Vec<_> = members.iter().copied().filter(|member| *member != removed).collect();
            for (before, after) in owners(&members).into_iter().zip(owners(&rest)) {
                prop_assert!(after.is_some() && after != Some(removed));
                prop_assert!(before == Some(removed) || before == after, "a key of {before:?} moved to {after:?}");
            }
        }

        /// 160 points each: the share of one is seldom more than twice, or less than a third of, its due.
        #[test]
        fn adding_an_agent_moves_only_its_share(members in agents(), new in any::<u32>()) {
            prop_assume!(!members.contains(&RingMember::Agent(new)));
            let more: Vec<_> = members.iter().copied().chain([RingMember::Agent(new)]).collect();
            let mut moved = 0;
            for (before, after) in owners(&members).into_iter().zip(owners(&more)) {
                prop_assert!(after == before || after == Some(RingMember::Agent(new)));
                moved += u64::from(after != before);
            }
            let expected = KEYS / more.len() as u64;
            prop_assert!((expected / 3..=expected * 2).contains(&moved), "{moved} of {KEYS} moved, {expected} are due");
        }

        /// What is chosen among all and relayed to a node is chosen there again, among its own.
        #[test]
        fn subset_containing_the_owner_selects_the_same_owner(members in agents(), mask in any::<u16>()) {
            let subset = members.iter().enumerate().filter(|(n, _)| mask & (1 << n) != 0);
            let subset: Vec<_> = subset.map(|(_, member)| *member).collect();
            for (all, subset_owner) in owners(&members).into_iter().zip(owners(&subset)) {
                prop_assert!(!all.is_some_and(|owner| subset.contains(&owner)) || subset_owner == all);
            }
        }

        #[test]
        fn member_order_is_irrelevant(members in agents()) {
            let reversed: Vec<_> = members.iter().rev().copied().collect();
            prop_assert_eq!(owners(&members), owners(&reversed));
        }
    }

    #[test]
    fn node_member_is_weighted_by_agent_count() {
        let members = [RingMember::node("node-a", 9), RingMember::Agent(1)];
        let unlisted = owners(&members).into_iter().filter(|owner| *owner == Some(members[0])).count();
        assert!((1_700..1_900).contains(&unlisted), "{unlisted} of {KEYS}, 1800 are due");
    }

    #[test]
    fn key_round_trips_through_a_header() {
        let key = Key::of(b"alice");
        assert_eq!(Key::read(&key.write()), Some(key));
        assert_eq!(Key::read(&HeaderValue::from_static("no key")), None);
        assert_eq!(key.write(), "508b2abb65a03907", "the same in all versions");
    }

    #[test]
    fn ring_cache_is_bounded() {
        let rings = Rings::default();
        for n in 0..3 * MAX_CACHED_RINGS as u32 {
            rings.owner(vec![RingMember::Agent(n), RingMember::Agent(n + 1)], Key(7));
        }
        assert!(rings.cache.read().len() <= MAX_CACHED_RINGS);
    }
}
