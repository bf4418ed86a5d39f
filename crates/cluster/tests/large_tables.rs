//! Tables that take many batches to load or drop. Requests wait for each call, so the work per call must be bounded.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;

use piko_cluster::{Caps, Change, Config, Event, FirstTable, Identity, Listing, Message, Replicator, Time};
use piko_wire::RouteId;

const OWNER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 1);
const ENDPOINTS: u32 = 10_000;
/// The most routes that one call may change.
const MAX_WORK: u64 = 1_100;

struct Follower {
    replicator: Replicator,
    now: Time,
}

impl Follower {
    /// A node that is loading the owner's first snapshot.
    fn loading() -> Follower {
        let caps = Caps { nodes: 16, endpoints: 100_000 };
        let replicator =
            Replicator::new(Config { identity: identity("follower", 1), caps, max_packet: 1400 });
        let mut follower = Follower { replicator, now: Time::ZERO };
        follower.call(|r, now| r.handle_event(Event::Up(OWNER, identity("owner", 1)), now));
        follower.receive(snapshot(1, 0..ENDPOINTS));
        follower
    }

    fn loaded() -> Follower {
        let mut follower = Follower::loading();
        follower.drain();
        assert_eq!(follower.routed(), Vec::from_iter(0..ENDPOINTS));
        follower
    }

    fn call(&mut self, action: impl FnOnce(&mut Replicator, Time)) {
        let before = self.replicator.changes();
        action(&mut self.replicator, self.now);
        let work = self.replicator.changes() - before;
        assert!(work <= MAX_WORK, "{work} changes in one call");
    }

    fn receive(&mut self, message: Message) {
        self.call(|r, now| r.handle_message(OWNER, message, now).unwrap());
    }

    /// Runs the timers as the driver does, until the backlog is empty.
    fn drain(&mut self) {
        assert!(self.replicator.state().has_backlog(), "the work was not deferred");
        while self.replicator.state().has_backlog() {
            self.now = self.replicator.timeout();
            self.call(Replicator::handle_timeout);
        }
    }

    fn routed(&self) -> Vec<u32> {
        (0..2 * ENDPOINTS).filter(|n| self.replicator.state().remote(&route(*n)).is_some()).collect()
    }

    fn stored(&self) -> usize {
        self.replicator.state().table_sizes().iter().map(|(.., size)| size).sum()
    }
}

fn identity(id: &str, epoch: u64) -> Identity {
    let addr = |port: u16| format!("10.0.0.1:{port}");
    Identity { id: id.parse().unwrap(), epoch, proxy_addr: addr(2), admin_addr: addr(3), peer_addr: addr(4) }
}

fn route(n: u32) -> RouteId {
    format!("e{n:05}").parse().unwrap()
}

fn change(n: u32, upstreams: u32) -> Change {
    Change { route: route(n), listed: Listing { upstreams, ..Listing::default() } }
}

fn snapshot(version: u64, endpoints: Range<u32>) -> Message {
    let endpoints = endpoints.map(|n| change(n, 1)).collect();
    Message::Snapshot { owner: "owner".parse().unwrap(), epoch: 1, version, endpoints }
}

fn bye() -> Message {
    Message::Bye { owner: "owner".parse().unwrap(), epoch: 1, seq: 1 }
}

#[test]
fn unreachable_node_loses_and_regains_its_routes() {
    let mut follower = Follower::loaded();
    follower.call(|r, now| r.handle_event(Event::Down(OWNER), now));
    follower.drain();
    assert!(follower.routed().is_empty());
    for event in
        [Event::Up(OWNER, identity("owner", 1)), Event::Down(OWNER), Event::Up(OWNER, identity("owner", 1))]
    {
        follower.call(|r, now| r.handle_event(event, now));
    }
    follower.drain();
    assert_eq!(follower.routed(), Vec::from_iter(0..ENDPOINTS));
}

#[test]
fn table_is_freed_after_a_goodbye_or_restart() {
    for start in [Follower::loading, Follower::loaded] {
        let mut left = start();
        let mut restarted = start();
        left.receive(bye());
        restarted.call(|r, now| r.handle_event(Event::Up(OWNER, identity("owner", 2)), now));
        for mut follower in [left, restarted] {
            follower.drain();
            assert_eq!((follower.routed().len(), follower.stored()), (0, 0));
        }
    }
}

#[test]
fn snapshot_keeps_the_routes_that_remain() {
    let mut follower = Follower::loaded();
    follower.replicator.take_transitions();
    follower.receive(snapshot(2, 10..ENDPOINTS + 5));
    follower.drain();
    assert_eq!(follower.routed(), Vec::from_iter(10..ENDPOINTS + 5));
    let transitions = follower.replicator.take_transitions();
    assert_eq!((transitions.iter().filter(|t| t.online).count(), transitions.len()), (5, 15));
    assert_eq!(follower.replicator.state().totals().upstreams, u64::from(ENDPOINTS) - 5);
}

#[test]
fn deltas_and_readiness_wait_for_the_snapshot() {
    let mut follower = Follower::loading();
    assert!(follower.stored() as u64 <= MAX_WORK);
    follower.replicator.pulled(OWNER, 1);
    assert_eq!(follower.replicator.state().first_table(), FirstTable::Pending);
    let changes = vec![change(ENDPOINTS - 1, 0)];
    follower.receive(Message::Delta { owner: "owner".parse().unwrap(), epoch: 1, base: 1, changes });
    follower.drain();
    assert_eq!(follower.routed(), Vec::from_iter(0..ENDPOINTS - 1));
    assert_eq!(follower.replicator.state().first_table(), FirstTable::Here);
}

/// Event IDs derive from the version, so it must not depend on whether a node was loading a snapshot.
#[test]
fn deltas_during_a_load_keep_their_versions() {
    let mut follower = Follower::loading();
    follower.replicator.take_transitions();
    let changes = vec![change(ENDPOINTS, 1), change(0, 0)];
    follower.receive(Message::Delta { owner: "owner".parse().unwrap(), epoch: 1, base: 1, changes });
    follower.drain();
    let transitions = follower.replicator.take_transitions();
    let last: Vec<_> = transitions[transitions.len() - 2..].iter().map(|t| (t.online, t.version)).collect();
    assert_eq!(last, [(true, 2), (false, 3)]);
}
