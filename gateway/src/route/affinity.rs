//! Session affinity: a consistent hash over agents that gives the same result on every node.
//!
//! ```text
//!            key ──► hash
//!    ────a──b──▼──────c──a────b──c────   each agent has 160 points (ketama, as in NGINX's `hash … consistent`);
//!                     └ c owns the key   the next point clockwise owns the key
//! ```
//! Agents are identified by the hash of their ID, which is stable for the life of the process, so reconnecting to any
//! node moves no keys. When an agent is removed, only its own keys move. A new agent takes about the same number of
//! keys from each of the others. Points have 32 bits: where two collide, in one of 3,000 rings of ten agents, the keys
//! of that one point may move between their two agents with any change.
//!
//! A node with too many agents to list them joins the ring as one member, keyed by its node ID and weighted by its
//! agent count. It then chooses among its agents on a second ring, so all nodes still agree.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use http::HeaderValue;
use parking_lot::RwLock;
use piko_cluster::Listing;
use pingora_ketama::{Bucket, Continuum};

use super::target::agent_key;

/// The maximum number of cached rings. A ring takes about 1.3 KiB per agent, and 10 µs per agent to rebuild.
const MAX_CACHED_RINGS: usize = 256;
/// The maximum weight of a node. A higher one would cost more points without improving the distribution.
const MAX_WEIGHT: u32 = 64;

/// The hash of the cookie, header or address that identifies a sticky client. Nodes exchange only the hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key(u64);

impl Key {
    /// Hashes a cookie or header value, an address or a login name. FNV-1a is stable across nodes and versions.
    pub(crate) fn of(bytes: &[u8]) -> Key {
        let hash = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        Key(bytes.iter().fold(0xcbf2_9ce4_8422_2325, hash))
    }

    /// Parses a header value from another node. Returns `None` if it is not a valid key.
    pub(crate) fn read(value: &HeaderValue) -> Option<Key> {
        u64::from_str_radix(value.to_str().ok()?, 16).ok().map(Key)
    }

    /// Encodes the key as a header value for another node.
    pub(crate) fn write(self) -> HeaderValue {
        HeaderValue::try_from(format!("{:016x}", self.0)).unwrap_or(HeaderValue::from_static("0"))
    }
}

/// A member of a hash ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum RingMember {
    /// An agent, by its key.
    Agent(u32),
    /// A node with too many agents to list them.
    Node { key: u32, weight: u32 },
}

impl RingMember {
    /// Returns the member for a node with too many agents to list them.
    pub(crate) fn node(id: &str, agents: u32) -> RingMember {
        RingMember::Node { key: agent_key(id), weight: agents.clamp(1, MAX_WEIGHT) }
    }

    /// Returns the members for a node's agents on one endpoint.
    pub(crate) fn of(id: &str, listed: &Listing) -> impl Iterator<Item = RingMember> {
        let unlisted = listed.agents().next().is_none().then(|| RingMember::node(id, listed.good()));
        listed.agents().map(RingMember::Agent).chain(unlisted)
    }

    /// Returns a synthetic address derived from the key, because ketama computes its points from addresses.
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

/// A cache of rings, keyed by their members. Endpoints with the same agents share a ring.
#[derive(Default)]
pub(crate) struct Rings {
    cache: RwLock<HashMap<Box<[RingMember]>, Arc<Continuum>>>,
}

impl Rings {
    /// Returns the member that owns the key, or `None` if there are no members.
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
            // Clear everything: LRU tracking would cost every request, and rings are cheap to rebuild.
            cache.clear();
        }
        // Another thread may have built the same ring in the meantime, which is harmless.
        cache.insert(members.into(), ring.clone());
        ring
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const KEYS: u64 = 2_000;

    fn keys() -> impl Iterator<Item = Key> {
        (0..KEYS).map(|n| Key::of(format!("client-{n}").as_bytes()))
    }

    fn agents() -> impl Strategy<Value = Vec<RingMember>> {
        let members = proptest::collection::btree_set(any::<u32>(), 2..12);
        members.prop_map(|keys| keys.into_iter().map(RingMember::Agent).collect())
    }

    fn owners(members: &[RingMember]) -> Vec<Option<RingMember>> {
        let rings = Rings::default();
        keys().map(|key| rings.owner(members.to_vec(), key)).collect()
    }

    proptest! {
        // The seed is fixed, because these properties do not hold for the rare members whose points collide.
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn removing_an_agent_moves_only_its_keys(members in agents(), which in any::<prop::sample::Index>()) {
            let removed = members[which.index(members.len())];
            let rest: Vec<_> = members.iter().copied().filter(|member| *member != removed).collect();
            for (before, after) in owners(&members).into_iter().zip(owners(&rest)) {
                prop_assert!(after.is_some() && after != Some(removed));
                prop_assert!(before == Some(removed) || before == after, "a key of {before:?} moved to {after:?}");
            }
        }

        /// With 160 points each, an agent's share is rarely above twice or below a third of the average.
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
            prop_assert!((expected / 3..=expected * 2).contains(&moved), "{moved} moved, expected {expected}");
        }

        /// The node that receives a relayed request must select the same agent among its own.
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
        assert!((1_700..1_900).contains(&unlisted), "{unlisted} of {KEYS}, expected 1800");
    }

    #[test]
    fn key_round_trips_through_a_header() {
        let key = Key::of(b"alice");
        assert_eq!(Key::read(&key.write()), Some(key));
        assert_eq!(Key::read(&HeaderValue::from_static("no key")), None);
        assert_eq!(key.write(), "508b2abb65a03907", "must be stable across versions");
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
