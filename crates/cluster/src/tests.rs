//! Replication tests with two or three nodes and manually delivered messages.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use piko_wire::{EndpointKey, NodeId, RouteId};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::encoding;
use crate::message::{Change, Identity, Link, Listing, Message};
use crate::node::{RemoteRoute, Status};
use crate::replicate::{Action, Config, Event, HEARTBEAT, Replicator};
use crate::state::Caps;
use crate::state::apply::IgnoreReason;
use crate::view::{FirstTable, NodeView};

/// Limits that these tests do not reach.
const CAPS: Caps = Caps { nodes: 16, endpoints: 100_000 };

/// A replicator with its own clock. Actions that a test does not collect are discarded.
struct Node(RefCell<(Replicator, Duration)>);

#[derive(Debug, PartialEq, Eq)]
enum Reaction {
    Nothing,
    Pull,
}

impl Node {
    fn capped(identity: Identity, caps: Caps) -> Node {
        Node(RefCell::new((Replicator::new(Config { identity, caps, max_packet: 1400 }), Duration::ZERO)))
    }

    /// Advances one second, runs `action` and returns its result with the emitted actions.
    fn step<T>(&self, action: impl FnOnce(&mut Replicator, Duration) -> T) -> (T, Vec<Action>) {
        let (replicator, now) = &mut *self.0.borrow_mut();
        while replicator.next_action().is_some() {}
        *now += Duration::from_secs(1);
        let done = action(replicator, *now);
        (done, std::iter::from_fn(|| replicator.next_action()).collect())
    }

    fn member_up(&self, addr: SocketAddr, identity: Identity) -> bool {
        let ((), actions) = self.step(|r, now| r.handle_event(Event::Up(addr, identity), now));
        actions.iter().any(|action| matches!(action, Action::Pull { .. }))
    }

    fn member_down(&self, addr: SocketAddr) {
        self.step(|r, now| r.handle_event(Event::Down(addr), now));
    }

    fn apply(&self, from: SocketAddr, message: Message) -> Result<Reaction, IgnoreReason> {
        let (applied, actions) = self.step(|r, now| r.handle_message(from, message, now));
        let pull = actions.iter().any(|action| matches!(action, Action::Pull { .. }));
        applied.map(|()| if pull { Reaction::Pull } else { Reaction::Nothing })
    }

    /// Advances one second and returns the messages sent to `to`.
    fn tick(&self, to: SocketAddr) -> Vec<Message> {
        let ((), actions) = self.step(|r, now| r.handle_timeout(now));
        let sent = actions.into_iter().filter_map(|action| match action {
            Action::Send(addr, message) if addr == to => Some(Arc::unwrap_or_clone(message)),
            _ => None,
        });
        sent.collect()
    }

    fn set_link(&self, far: Link, good: bool) {
        self.step(|r, now| r.set_link(far, good, now));
    }

    fn query<T>(&self, action: impl FnOnce(&Replicator) -> T) -> T {
        action(&self.0.borrow().0)
    }

    fn identity(&self) -> Identity {
        self.query(|r| r.identity().clone())
    }

    fn remote(&self, route: &RouteId) -> Option<Arc<[RemoteRoute]>> {
        self.query(|r| r.state().remote(route))
    }

    fn nodes(&self) -> Vec<NodeView> {
        self.query(|r| r.state().nodes())
    }

    fn has_room(&self, addr: SocketAddr) -> bool {
        self.query(|r| r.state().has_room(addr))
    }

    fn endpoints(&self, prefix: &str, limit: usize) -> Vec<EndpointKey> {
        self.query(|r| r.state().endpoints(prefix, limit))
    }
}

fn new(identity: Identity) -> Node {
    Node::capped(identity, CAPS)
}

fn identity(id: &str, epoch: u64) -> Identity {
    let addr = |port: u16| format!("10.0.0.1:{port}");
    Identity {
        id: id.parse().unwrap(),
        epoch,
        proxy_addr: addr(8000),
        admin_addr: addr(8002),
        peer_addr: addr(8004),
    }
}

fn addr(n: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], n))
}

/// A member of every owner in these tests, used to capture what they send.
fn listener() -> SocketAddr {
    addr(999)
}

fn set(node: &Node, endpoint: &str, upstreams: u32) {
    node.step(|r, now| r.set_local(&route(endpoint), Listing { upstreams, ..Listing::default() }, now));
}

/// Advances one second and returns the messages that `owner` broadcasts.
fn sent(owner: &Node) -> Vec<Message> {
    owner.member_up(listener(), identity("listener", 1));
    owner.tick(listener())
}

fn deltas(owner: &Node) -> Vec<Message> {
    sent(owner).into_iter().filter(|message| matches!(message, Message::Delta { .. })).collect()
}

/// Builds a heartbeat without flushing pending changes.
fn heartbeat(owner: &Node) -> Message {
    let identity = owner.identity();
    let version = owner.query(|r| r.state().local.version());
    Message::Heartbeat { identity, version, seq: owner.step(|r, _| r.next_seq()).0 }
}

fn links(owner: &Node) -> Message {
    let mut sent = sent(owner).into_iter();
    sent.find(|message| matches!(message, Message::Links { .. })).unwrap()
}

fn bye(owner: &Node) -> Message {
    Arc::unwrap_or_clone(owner.step(|r, _| r.bye()).0.0)
}

/// The owner's response to a pull from `follower`.
fn pulled(owner: &Node, follower: &Node, at: SocketAddr) -> Vec<Message> {
    let (epoch, have) = follower.query(|r| {
        let member = r.state().members.get(&at);
        member.map_or((0, 0), |member| (member.identity.epoch, member.version))
    });
    owner.query(|r| r.changes_since(epoch, have))
}

fn texts(endpoints: BTreeMap<RouteId, Listing>) -> BTreeMap<String, u32> {
    endpoints.into_iter().map(|(route, listed)| (route.to_string(), listed.upstreams)).collect()
}

fn route(text: &str) -> RouteId {
    text.parse().unwrap()
}

fn seen(follower: &Node, id: &str) -> BTreeMap<String, u32> {
    follower
        .nodes()
        .into_iter()
        .find(|node| node.identity.id == *id)
        .map(|node| texts(node.endpoints))
        .unwrap_or_default()
}

fn status(follower: &Node, id: &str) -> Option<Status> {
    follower.nodes().into_iter().find(|node| node.identity.id == *id).map(|node| node.status)
}

#[test]
fn tables_converge_despite_network_faults() {
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let owner = new(identity("owner", 1));
        let follower = new(identity("follower", 1));
        follower.member_up(addr(1), owner.identity());
        let mut network = Vec::new();
        for _ in 0..rng.random_range(1..60) {
            for _ in 0..rng.random_range(0..20) {
                set(&owner, &format!("e{}", rng.random_range(0..15)), rng.random_range(0..3));
            }
            network.extend(deltas(&owner));
            if rng.random_bool(0.1) {
                network.push(heartbeat(&owner));
            }
            network.shuffle(&mut rng);
            for _ in 0..rng.random_range(0..=network.len()) {
                let message = network.pop().unwrap();
                if rng.random_bool(0.2) {
                    continue; // lost
                }
                if rng.random_bool(0.2) {
                    network.insert(0, message.clone()); // duplicated
                }
                if follower.apply(addr(1), message) == Ok(Reaction::Pull) && rng.random_bool(0.5) {
                    network.extend(pulled(&owner, &follower, addr(1)));
                }
            }
        }
        // Without faults, one heartbeat and one pull are enough to converge.
        if follower.apply(addr(1), heartbeat(&owner)) == Ok(Reaction::Pull) {
            for message in pulled(&owner, &follower, addr(1)) {
                let _ = follower.apply(addr(1), message);
            }
        }
        let own = seen(&owner, "owner");
        assert_eq!(seen(&follower, "owner"), own, "seed {seed}");
        for message in network {
            let _ = follower.apply(addr(1), message);
        }
        assert_eq!(seen(&follower, "owner"), own, "late messages change nothing, seed {seed}");
    }
}

#[test]
fn only_active_nodes_are_routed_to() {
    let owner = new(identity("owner", 1));
    let follower = new(identity("follower", 1));
    assert!(follower.remote(&route("a")).is_none());
    assert!(follower.member_up(addr(1), owner.identity()));
    set(&owner, "a", 2);
    for delta in deltas(&owner) {
        let _ = follower.apply(addr(1), delta);
    }
    let routes = follower.remote(&route("a")).unwrap();
    assert_eq!((routes.len(), routes[0].listed.upstreams, routes[0].node.id.as_str()), (1, 2, "owner"));

    follower.member_down(addr(1));
    assert_eq!(status(&follower, "owner"), Some(Status::Unreachable));
    assert!(follower.remote(&route("a")).is_none());
    // Once it is back, its endpoints are routable immediately and its table is pulled again.
    assert!(follower.member_up(addr(1), owner.identity()));
    assert_eq!(follower.remote(&route("a")).unwrap().len(), 1);

    assert_eq!(follower.apply(addr(1), bye(&owner)), Ok(Reaction::Nothing));
    follower.member_down(addr(1));
    assert_eq!(status(&follower, "owner"), Some(Status::Left));
    assert!(follower.remote(&route("a")).is_none());
    // A delayed up event does not bring it back.
    assert!(!follower.member_up(addr(1), owner.identity()));
    assert_eq!(status(&follower, "owner"), Some(Status::Left));
}

#[test]
fn restarted_node_replaces_its_old_state() {
    let follower = new(identity("follower", 1));
    let old = new(identity("node-a", 1));
    follower.member_up(addr(1), old.identity());
    set(&old, "a", 1);
    let late = deltas(&old);
    for delta in late.iter().cloned() {
        let _ = follower.apply(addr(1), delta);
    }
    assert!(follower.remote(&route("a")).is_some());

    let new = new(identity("node-b", 2));
    assert!(follower.member_up(addr(1), new.identity()), "its table is pulled");
    assert!(follower.remote(&route("a")).is_none(), "the new process has not listed it");
    for delta in late {
        let _ = follower.apply(addr(1), delta);
    }
    assert!(follower.remote(&route("a")).is_none());
    assert!(!follower.member_up(addr(1), old.identity()), "a delayed event from an earlier epoch");
    assert_eq!(status(&follower, "node-a"), None);
    assert_eq!(status(&follower, "node-b"), Some(Status::Active));
}

#[test]
fn peers_cannot_modify_the_local_table() {
    let follower = new(identity("follower", 1));
    set(&follower, "mine", 1);
    assert!(!follower.member_up(addr(9), identity("follower", 7)));
    let delta = Message::Delta {
        owner: "follower".parse().unwrap(),
        epoch: 1,
        base: 1,
        changes: vec![Change { route: route("mine"), listed: Listing::default() }],
    };
    let _ = follower.apply(addr(1), delta);
    assert_eq!(seen(&follower, "follower"), BTreeMap::from([("mine".to_owned(), 1)]));
}

#[test]
fn burst_longer_than_the_log_triggers_snapshot() {
    let owner = new(identity("owner", 1));
    let follower = new(identity("follower", 1));
    follower.member_up(addr(1), owner.identity());
    for n in 0..70_000 {
        set(&owner, &format!("e{}", n % 70_000), 1);
    }
    assert!(deltas(&owner).is_empty(), "left to the pull");
    assert!(follower.apply(addr(1), heartbeat(&owner)) == Ok(Reaction::Pull));
    for message in pulled(&owner, &follower, addr(1)) {
        let _ = follower.apply(addr(1), message);
    }
    follower.step(|r, _| {
        while r.state().has_backlog() {
            r.handle_timeout(r.timeout());
        }
    });
    assert_eq!(seen(&follower, "owner").len(), 70_000);
}

#[test]
fn malformed_and_foreign_messages_are_ignored() {
    assert!(encoding::decode(b"").is_none());
    assert!(encoding::decode(&[2, 255, 255, 255, 255, 255]).is_none());
    let mut other_version = encoding::encode(&Message::Bye { owner: "a".parse().unwrap(), epoch: 1, seq: 1 });
    assert!(encoding::decode(&other_version).is_some());
    other_version[0] = 9;
    assert!(encoding::decode(&other_version).is_none());
}

/// A pair whose follower has the owner among memberlist's members.
fn pair() -> (Node, Node) {
    let owner = new(identity("owner", 1));
    let follower = new(identity("follower", 1));
    assert!(follower.member_up(addr(1), owner.identity()));
    (owner, follower)
}

#[test]
fn messages_from_non_members_are_ignored() {
    let (owner, follower) = pair();
    let outsider = new(identity("stranger", 9));
    set(&outsider, "a", 1000);
    let pulled = pulled(&outsider, &follower, addr(9));
    for message in [&[heartbeat(&outsider), bye(&outsider)][..], &deltas(&outsider), &pulled].concat() {
        assert_eq!(follower.apply(addr(9), message), Err(IgnoreReason::NoMember));
    }
    assert_eq!((follower.nodes().len(), follower.remote(&route("a")).is_none()), (2, true));
    // A member cannot report another member's state.
    follower.member_up(addr(9), outsider.identity());
    set(&owner, "b", 1);
    let by_another = [heartbeat(&owner), bye(&owner), deltas(&owner).remove(0)];
    for message in by_another {
        assert_eq!(follower.apply(addr(9), message), Err(IgnoreReason::NoMember));
    }
    assert_eq!(status(&follower, "owner"), Some(Status::Active));
    // A member that is down is ignored.
    follower.member_down(addr(1));
    assert_eq!(follower.apply(addr(1), heartbeat(&owner)), Err(IgnoreReason::NoMember));
    assert_eq!(status(&follower, "owner"), Some(Status::Unreachable));
}

#[test]
fn replayed_heartbeats_and_goodbyes_are_ignored() {
    let (owner, follower) = pair();
    follower.step(|r, _| r.pulled(addr(1), 1));
    let first = heartbeat(&owner);
    let second = heartbeat(&owner);
    assert_eq!(follower.apply(addr(1), second.clone()), Ok(Reaction::Nothing));
    for old in [second, first] {
        assert_eq!(follower.apply(addr(1), old), Err(IgnoreReason::Old));
    }
    let before = heartbeat(&owner);
    let goodbye = bye(&owner);
    assert!(follower.apply(addr(1), goodbye.clone()).is_ok());
    assert_eq!(status(&follower, "owner"), Some(Status::Left));
    // A delayed heartbeat from before the goodbye does not revoke it.
    let _ = follower.apply(addr(1), before);
    assert_eq!(status(&follower, "owner"), Some(Status::Left));
    // Neither does an up event from memberlist.
    assert!(!follower.member_up(addr(1), owner.identity()));
    assert_eq!(status(&follower, "owner"), Some(Status::Left));
    // A replayed goodbye does not affect a later epoch.
    let again = new(identity("owner", 2));
    assert!(follower.member_up(addr(1), again.identity()));
    assert_eq!(follower.apply(addr(1), goodbye), Err(IgnoreReason::NoMember));
    assert_eq!(status(&follower, "owner"), Some(Status::Active));
}

#[test]
fn later_heartbeats_revoke_a_goodbye() {
    for claimed in [2, u64::MAX] {
        let (owner, follower) = pair();
        set(&owner, "a", 1);
        for message in [heartbeat(&owner)].into_iter().chain(deltas(&owner)) {
            let _ = follower.apply(addr(1), message);
        }
        let forged = Message::Bye { owner: "owner".parse().unwrap(), epoch: 1, seq: claimed };
        assert!(follower.apply(addr(1), forged).is_ok());
        assert!(follower.remote(&route("a")).is_none() && status(&follower, "owner") == Some(Status::Left));
        let mut beats = 0;
        while status(&follower, "owner") != Some(Status::Active) {
            beats += 1;
            assert!(beats <= 10, "still inactive after {beats} heartbeats");
            if follower.apply(addr(1), heartbeat(&owner)) == Ok(Reaction::Pull) {
                for message in pulled(&owner, &follower, addr(1)) {
                    let _ = follower.apply(addr(1), message);
                }
            }
        }
        assert_eq!(
            follower.remote(&route("a")).map(|routes| routes.len()),
            Some(1),
            "its table was pulled again"
        );
    }
}

#[test]
fn a_member_that_falls_silent_is_not_routed_to() {
    let (owner, follower) = pair();
    set(&owner, "a", 1);
    for delta in deltas(&owner) {
        let _ = follower.apply(addr(1), delta);
    }
    for _ in 0..4 {
        follower.tick(addr(1));
    }
    assert_eq!(status(&follower, "owner"), Some(Status::Active));
    let reported = follower.tick(addr(1));
    assert_eq!(status(&follower, "owner"), Some(Status::Unreachable));
    assert!(follower.remote(&route("a")).is_none());
    assert!(
        matches!(reported[..], [Message::Heartbeat { .. }, Message::Links { .. }]),
        "it still receives heartbeats"
    );
    assert!(follower.apply(addr(1), heartbeat(&owner)).is_ok());
    assert_eq!(status(&follower, "owner"), Some(Status::Active));
    assert_eq!(follower.remote(&route("a")).unwrap().len(), 1);
}

#[test]
fn nodes_and_their_endpoints_are_capped() {
    let follower = Node::capped(identity("follower", 1), Caps { nodes: 2, endpoints: 3 });
    let owner = new(identity("owner", 1));
    assert!(follower.member_up(addr(1), owner.identity()));
    assert!(follower.has_room(addr(2)) && follower.member_up(addr(2), identity("two", 1)));
    assert!(!follower.has_room(addr(3)) && !follower.member_up(addr(3), identity("three", 1)));
    assert!(follower.has_room(addr(2)), "an existing member keeps its slot");
    assert_eq!(follower.nodes().len(), 3);
    // A dead member is evicted.
    follower.member_down(addr(2));
    assert!(follower.has_room(addr(3)) && follower.member_up(addr(3), identity("three", 1)));
    assert_eq!(status(&follower, "two"), None);

    for n in 0..5 {
        set(&owner, &format!("e{n}"), 1);
    }
    assert_eq!(follower.apply(addr(1), deltas(&owner).remove(0)), Err(IgnoreReason::Capped));
    assert_eq!(seen(&follower, "owner").len(), 3);
    // Later changes still apply within the cap.
    set(&owner, "e0", 0);
    set(&owner, "e1", 7);
    set(&owner, "e9", 1);
    for delta in deltas(&owner) {
        let _ = follower.apply(addr(1), delta);
    }
    let expected = [("e1", 7), ("e2", 1), ("e9", 1)].map(|(name, n)| (name.to_owned(), n));
    assert_eq!(seen(&follower, "owner"), BTreeMap::from(expected));
    let endpoints = (0..1000)
        .map(|n| Change {
            route: route(&format!("s{n}")),
            listed: Listing { upstreams: 1, ..Listing::default() },
        })
        .collect();
    let all = Message::Snapshot { owner: "owner".parse().unwrap(), epoch: 1, version: 99, endpoints };
    assert_eq!(follower.apply(addr(1), all), Err(IgnoreReason::Capped));
    assert_eq!(seen(&follower, "owner").len(), 3);
}

#[test]
fn endpoints_dropped_at_the_cap_return_once_there_is_room() {
    let follower = Node::capped(identity("follower", 1), Caps { nodes: 2, endpoints: 3 });
    let owner = new(identity("owner", 1));
    follower.member_up(addr(1), owner.identity());
    follower.step(|r, _| r.pulled(addr(1), 1));
    let pull = || {
        let (_, actions) = follower.step(|r, now| r.handle_message(addr(1), heartbeat(&owner), now));
        actions.into_iter().find_map(|action| match action {
            Action::Pull { epoch, have, .. } => Some(owner.query(|r| r.changes_since(epoch, have))),
            _ => None,
        })
    };
    let apply = |messages: Vec<Message>| {
        for message in messages {
            let _ = follower.apply(addr(1), message);
        }
    };
    for n in 0..4 {
        set(&owner, &format!("e{n}"), 1);
    }
    apply(deltas(&owner));
    assert!(pull().is_none(), "a full table is not fetched again");

    set(&owner, "e0", 0);
    apply(deltas(&owner));
    apply(pull().unwrap());
    assert_eq!(seen(&follower, "owner").into_keys().collect::<Vec<_>>(), ["e1", "e2", "e3"]);
    assert!(pull().is_none());
}

#[test]
fn nodes_agree_on_transitions() {
    let owner = new(identity("owner", 1));
    let follower = new(identity("follower", 1));
    follower.member_up(addr(1), owner.identity());
    let take = |node: &Node| node.0.borrow_mut().0.take_transitions();
    assert!(take(&owner).is_empty() && take(&follower).is_empty());
    set(&owner, "one", 1);
    set(&owner, "one", 2);
    set(&owner, "two", 1);
    for delta in deltas(&owner) {
        let _ = follower.apply(addr(1), delta);
    }
    let online = take(&owner);
    assert_eq!(online.len(), 2);
    assert_eq!(take(&follower), online);
    set(&follower, "one", 1);
    follower.apply(addr(1), bye(&owner)).unwrap();
    let lost: Vec<_> = take(&follower).iter().map(|t| (t.endpoint.to_string(), t.online)).collect();
    assert_eq!(lost, [("two".to_owned(), false)], "the other endpoint is still served");
}

/// Distinguishes an unknown endpoint from one that was lost, locally or remotely.
#[test]
fn lost_endpoints_are_timestamped() {
    let owner = new(identity("owner", 1));
    let follower = new(identity("follower", 1));
    follower.member_up(addr(1), owner.identity());
    let gone = |node: &Node, name: &str| node.query(|r| r.state().gone_since(&name.parse().unwrap()));
    set(&owner, "one", 1);
    set(&owner, "two", 1);
    for delta in deltas(&owner) {
        let _ = follower.apply(addr(1), delta);
    }
    assert_eq!((gone(&owner, "one"), gone(&follower, "one")), (None, None), "still listed");
    set(&owner, "one", 0);
    let lost = gone(&owner, "one").unwrap();
    assert_eq!(lost, owner.0.borrow().1, "the time of removal");
    for delta in deltas(&owner) {
        let _ = follower.apply(addr(1), delta);
    }
    assert_eq!(gone(&follower, "one"), Some(follower.0.borrow().1));
    assert_eq!(gone(&follower, "two"), None);
    follower.apply(addr(1), bye(&owner)).unwrap();
    assert_eq!(gone(&follower, "two"), Some(follower.0.borrow().1), "its node has left");
    assert_eq!(gone(&follower, "three"), None);
}

/// Replaces a name in an encoded message, bypassing validation. postcard writes a string's length, then its bytes.
fn renamed(written: &[u8], from: &str, to: &str) -> Vec<u8> {
    let text = |name: &str| [&[u8::try_from(name.len()).unwrap()], name.as_bytes()].concat();
    let from = text(from);
    let to = text(to);
    let at = written.windows(from.len()).position(|part| part == from).unwrap();
    [&written[..at], &to, &written[at + from.len()..]].concat()
}

#[test]
fn ids_and_addresses_are_validated_on_decode() {
    let good = encoding::encode(&Message::Bye { owner: "owner-1".parse().unwrap(), epoch: 1, seq: 1 });
    assert!(encoding::decode(&renamed(&good, "owner-1", "owner-22")).is_some());
    let valid = identity("owner-1", 1);
    assert_eq!(encoding::decode_identity(&encoding::encode_identity(&valid).unwrap()), Some(valid.clone()));
    let long = "x".repeat(97);
    for id in ["", "a b", "a\u{1b}[2J", "../up", "ä", &long] {
        let with_id = |written: Vec<u8>| renamed(&written, "owner-1", id);
        let identity = encoding::encode_identity(&valid).unwrap();
        assert_eq!(encoding::decode_identity(&with_id(identity)), None, "{id:?}");
        let heartbeat = Message::Heartbeat { identity: valid.clone(), version: 1, seq: 1 };
        assert!(encoding::decode(&with_id(encoding::encode(&heartbeat))).is_none(), "{id:?}");
        let bye = Message::Bye { owner: valid.id.clone(), epoch: 1, seq: 1 };
        assert!(encoding::decode(&with_id(encoding::encode(&bye))).is_none(), "{id:?}");
    }
    for addr in ["", "host", ":1", "a b:1", "host:99999", "a\nb:1"] {
        let invalid = Identity { peer_addr: addr.to_owned(), ..valid.clone() };
        assert_eq!(
            encoding::decode_identity(&encoding::encode_identity(&invalid).unwrap()),
            None,
            "{addr:?}"
        );
    }
}

#[test]
fn the_same_name_in_two_tenants_or_by_two_protocols_is_two_routes() {
    let owner = new(identity("owner", 1));
    let follower = new(identity("follower", 1));
    follower.member_up(addr(1), owner.identity());
    for (text, upstreams) in [("shop", 1), ("acme/shop", 2), ("tcp:acme/shop", 3), ("other/shop-2", 4)] {
        set(&owner, text, upstreams);
    }
    for delta in deltas(&owner) {
        // Round-trip through the wire format.
        let _ = follower.apply(addr(1), encoding::decode(&encoding::encode(&delta)).unwrap());
    }
    let upstreams = |text| follower.remote(&route(text)).map(|routes| routes[0].listed.upstreams);
    assert_eq!(upstreams("shop"), Some(1));
    assert_eq!(upstreams("acme/shop"), Some(2));
    assert_eq!(upstreams("tcp:acme/shop"), Some(3));
    assert_eq!((upstreams("tcp:shop"), upstreams("other/shop")), (None, None));
    for table in [&owner, &follower] {
        let listed = |prefix, limit| -> Vec<String> {
            table.endpoints(prefix, limit).iter().map(ToString::to_string).collect()
        };
        assert_eq!(listed("", 9), ["shop"], "a prefix covers one tenant");
        assert_eq!(listed("acme/", 9), ["acme/shop"], "once, though it listens twice");
        assert_eq!(listed("other/sh", 9), ["other/shop-2"]);
        assert_eq!((listed("acme/shop", 0).len(), listed("a//", 9).len(), listed("x", 9).len()), (0, 0, 0));
        assert_eq!(table.query(|r| r.state().upstreams(&"acme/shop".parse().unwrap())), 5);
    }
}

#[test]
fn message_with_invalid_endpoint_is_rejected() {
    let snapshot = |name: &str| {
        let endpoints = vec![(name.to_owned(), (1_u32, 0_u32, [7_u32; 8]))];
        // Encoded by hand: `Snapshot` is the fourth variant.
        let mut bytes = vec![3];
        postcard::to_extend(&(3_u8, "owner", 1_u64, 1_u64, endpoints), &mut bytes).unwrap();
        bytes
    };
    assert!(matches!(encoding::decode(&snapshot("acme/shop")), Some(Message::Snapshot { .. })));
    for name in ["", "a b", "a/b/c", "udp:a"] {
        assert!(encoding::decode(&snapshot(name)).is_none(), "{name:?}");
    }
}

/// The link identifier of `far` in [`three`].
const FAR: Link = (SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 1), 1);

/// Three nodes. `near` has the other two as members.
fn three() -> (Node, Node, Node) {
    let near = new(identity("near", 1));
    let far = new(identity("far", 1));
    let third = new(identity("third", 1));
    near.member_up(addr(1), far.identity());
    near.member_up(addr(2), third.identity());
    third.member_up(addr(1), far.identity());
    (near, far, third)
}

#[test]
fn silent_node_stays_active_while_a_live_peer_links_to_it() {
    let (near, far, third) = three();
    set(&far, "a", 1);
    for delta in deltas(&far) {
        let _ = near.apply(addr(1), delta);
    }
    third.set_link(FAR, true);
    let second = |third_speaks: bool| {
        if third_speaks {
            for message in [heartbeat(&third), links(&third)] {
                near.apply(addr(2), message).unwrap();
            }
        }
        near.tick(addr(2));
    };
    for _ in 0..20 {
        second(true);
    }
    assert_eq!(status(&near, "far"), Some(Status::Active));
    let relays = |node: &RemoteRoute| near.query(|r| r.state().linked_to(&node.node));
    let route_to_far = near.remote(&route("a")).unwrap()[0].clone();
    assert_eq!(relays(&route_to_far).iter().map(|node| node.id.as_str()).collect::<Vec<_>>(), ["third"]);
    // The third node's reported links expire.
    for _ in 0..3 {
        second(false);
    }
    assert_eq!((status(&near, "third"), status(&near, "far")), (Some(Status::Active), Some(Status::Active)));
    second(false);
    assert_eq!(
        (status(&near, "third"), status(&near, "far")),
        (Some(Status::Unreachable), Some(Status::Unreachable))
    );
    assert!(near.remote(&route("a")).is_none());
    // A direct link also keeps it active, including briefly while it is redialed.
    near.set_link(FAR, true);
    assert_eq!(status(&near, "far"), Some(Status::Active));
    near.set_link(FAR, false);
    for _ in 0..3 {
        second(false);
    }
    assert_eq!(status(&near, "far"), Some(Status::Unreachable));
    // Its endpoints are unreachable rather than unknown.
    let out = |text| near.query(|r| r.state().is_unreachable(&route(text)));
    assert!(out("a") && !out("b"));
}

/// The owner's response to a poll over a link.
fn news(owner: &Node, requester: &Node, far: Link) -> Vec<Message> {
    let have = requester.query(|r| r.needs_sync(far)).expect("a poll is due");
    let news = owner.step(|r, _| r.news(far.1, have)).0;
    encoding::decode_all(&encoding::encode_all(&news)).unwrap()
}

#[test]
fn healthy_link_keeps_node_active_and_carries_updates() {
    let (near, far, _) = three();
    set(&far, "a", 1);
    near.set_link(FAR, true);
    assert_eq!(near.query(|r| r.needs_sync(FAR)), None, "packets may still arrive");
    near.member_down(addr(1));
    let second = || {
        near.tick(addr(2));
        if near.query(|r| r.needs_sync(FAR)).is_some() {
            for message in news(&far, &near, FAR) {
                let _ = near.apply(addr(1), message);
            }
        }
    };
    for _ in 0..3 {
        second();
    }
    assert_eq!(near.remote(&route("a")).unwrap().len(), 1, "a listen whose packet was lost");
    for _ in 0..20 {
        second();
    }
    set(&far, "a", 0);
    for _ in 0..3 {
        second();
    }
    assert!(near.remote(&route("a")).is_none(), "an unlisten whose packet was lost");
    assert_eq!(status(&near, "far"), Some(Status::Active));
    // It still receives heartbeats, and memberlist keeps trying to rejoin it.
    assert!(!near.tick(addr(1)).is_empty());
    assert!(
        near.query(|r| r.members_to_rejoin().contains(&addr(1)) && !r.healthy_members().contains(&addr(1)))
    );
    // A goodbye takes effect despite the link.
    assert!(near.apply(addr(1), bye(&far)).is_ok());
    assert_eq!(status(&near, "far"), Some(Status::Left));
}

#[test]
fn node_with_new_address_is_listed_once() {
    let (near, ..) = three();
    near.member_up(addr(3), identity("far", 2));
    near.tick(addr(2));
    let known = || near.nodes().iter().filter(|node| node.identity.id == *"far").count();
    assert_eq!(known(), 2, "both may be alive");
    near.member_down(addr(1));
    near.tick(addr(2));
    assert_eq!((known(), status(&near, "far")), (1, Some(Status::Active)));
}

#[test]
fn duplicate_id_is_reported_once_a_minute() {
    let near = new(identity("near", 2));
    near.step(|r, _| r.set_own_addr(addr(9)));
    let reported = |seconds| {
        let second = |_| near.step(|r, now| r.handle_timeout(now)).1;
        let actions = (0..seconds).flat_map(second);
        actions.filter(|action| matches!(action, Action::DuplicateId(at) if *at == addr(1))).count()
    };
    near.member_up(addr(9), identity("near", 1));
    // The previous process at another address, which memberlist still lists.
    near.member_up(addr(1), identity("near", 1));
    assert_eq!(reported(10), 0);
    near.member_down(addr(1));
    assert_eq!(reported(120), 0);
    near.member_up(addr(1), identity("near", 3));
    assert_eq!(reported(150), 3);
    near.member_up(addr(1), identity("another", 4));
    assert_eq!(reported(120), 0);
}

#[test]
fn link_to_new_epoch_does_not_keep_old_epoch_active() {
    let (near, ..) = three();
    near.member_down(addr(1));
    let successor = (FAR.0, FAR.1 + 1);
    near.set_link(successor, true);
    assert_eq!(status(&near, "far"), Some(Status::Unreachable));
    assert_eq!(near.query(|r| r.needs_sync(successor)), None);
    // Messages from the new epoch are ignored too.
    let after = new(identity("far", 2));
    let reported = after.step(|r, _| r.news(1, 0)).0;
    assert!(reported.into_iter().all(|message| near.apply(addr(1), message) == Err(IgnoreReason::NoMember)));
}

#[test]
fn indirect_link_overrides_memberlist_failure() {
    let (near, far, third) = three();
    third.set_link(FAR, true);
    near.apply(addr(2), links(&third)).unwrap();
    near.member_down(addr(1));
    assert_eq!(status(&near, "far"), Some(Status::Active));
    // Once no node reports a link to it, it is unreachable immediately.
    third.set_link(FAR, false);
    near.apply(addr(2), links(&third)).unwrap();
    assert_eq!(status(&near, "far"), Some(Status::Unreachable));
    assert_eq!(near.apply(addr(1), heartbeat(&far)), Err(IgnoreReason::NoMember));
}

#[test]
fn stale_links_are_ignored() {
    let (near, _far, third) = three();
    third.set_link(FAR, true);
    near.apply(addr(2), links(&third)).unwrap();
    near.member_down(addr(1));
    // Its packets are lost, but joining nodes keep reporting it to memberlist as up.
    for _ in 0..6 {
        near.tick(addr(2));
        near.member_up(addr(2), third.identity());
    }
    assert_eq!(
        (status(&near, "third"), status(&near, "far")),
        (Some(Status::Active), Some(Status::Unreachable))
    );
}

#[test]
fn latest_links_message_wins() {
    let (near, _far, third) = three();
    third.set_link(FAR, true);
    let linked = links(&third);
    third.set_link(FAR, false);
    let unlinked = links(&third);
    let shown = || near.nodes().into_iter().find(|node| node.identity.id == *"third").unwrap().links;
    near.apply(addr(2), linked.clone()).unwrap();
    assert_eq!(shown().iter().map(NodeId::as_str).collect::<Vec<_>>(), ["far"]);
    near.apply(addr(2), unlinked).unwrap();
    assert!(shown().is_empty());
    assert_eq!(near.apply(addr(2), linked), Err(IgnoreReason::Old));
    assert!(shown().is_empty());
}

#[test]
fn first_table_requires_a_completed_pull() {
    let (owner, follower) = pair();
    let first = || follower.query(|r| r.state().first_table());
    let has = || first() == FirstTable::Here;
    assert_eq!(first(), FirstTable::Pending);
    assert_eq!(new(identity("alone", 1)).query(|r| r.state().first_table()), FirstTable::NoPeers);
    assert!(!has());
    follower.apply(addr(1), heartbeat(&owner)).unwrap();
    assert!(!has(), "a heartbeat is not a table");
    assert_eq!(
        follower.apply(addr(1), heartbeat(&owner)),
        Ok(Reaction::Pull),
        "the first pull got no response, and an empty table's version does not show that"
    );
    let response = pulled(&owner, &follower, addr(1));
    assert_eq!(response.len(), 1, "an empty table still produces a response");
    for message in response {
        let _ = follower.apply(addr(1), message);
    }
    follower.step(|r, _| r.pulled(addr(1), 0));
    assert!(!has(), "wrong epoch");
    follower.step(|r, _| r.pulled(addr(1), 1));
    assert!(has());
    follower.member_down(addr(1));
    assert_eq!(first(), FirstTable::NoPeers, "only tables of active nodes count");
}

#[test]
fn local_changes_are_coalesced() {
    let node = new(identity("owner", 1));
    node.member_up(addr(1), identity("other", 1));
    node.tick(addr(1));
    let ((), actions) = node.step(|r, now| {
        r.handle_timeout(now);
        while r.next_action().is_some() {}
        for n in 0..50 {
            r.set_local(&route("a"), Listing { upstreams: n, ..Listing::default() }, now);
        }
        let due = r.timeout() - now;
        assert!(due < HEARTBEAT / 10, "{due:?}");
        r.handle_timeout(now + due);
    });
    let deltas = actions.iter().filter(|action| matches!(action, Action::Send(..))).count();
    assert_eq!(deltas, 1);
}
