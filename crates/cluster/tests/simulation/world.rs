//! The simulated world: processes, the network, and models of memberlist and peer links.
//!
//! A process is identified by its epoch, since its successor at the same address may have the same ID.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use piko_cluster::{
    Action, Caps, Config, Event, Identity, Link, Listing, Message, POLL_INTERVAL, POLL_RETRY_DELAY,
    Replicator,
};
use piko_wire::{NodeId, RouteId};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// Maximum cluster size.
pub(crate) const MAX_NODES: usize = 10;

/// One value per directed pair of nodes, indexed `[from][to]`.
pub(crate) type Matrix<T> = [[T; MAX_NODES]; MAX_NODES];

/// Interval at which the memberlist and link models are updated, in milliseconds.
const POLL_INTERVAL_MS: u64 = 100;
/// Maximum consecutive lost packets of one kind, and truncated pulls, per pair. These bounds make deadlines checkable.
/// Five lost heartbeats would count as a silent node, which is a different case.
const MAX_LOST: u32 = 2;
const MAX_TRUNCATED: u32 = 2;

/// One process of a node.
pub(crate) struct Process {
    pub(crate) replicator: Replicator,
    pub(crate) started: u64,
    /// The actual registrations, and when each endpoint last changed.
    pub(crate) truth: BTreeMap<RouteId, Listing>,
    pub(crate) changed: BTreeMap<RouteId, u64>,
}

impl Process {
    pub(crate) fn epoch(&self) -> u64 {
        self.replicator.identity().epoch
    }
}

/// One node's memberlist and link state for another. A link is identified by its remote epoch.
#[derive(Default, Clone)]
struct Contact {
    member: Option<Identity>,
    /// The last epoch that memberlist saw, retained after the member is lost.
    former: u64,
    member_due: Option<u64>,
    link: Option<u64>,
    link_due: Option<u64>,
    news_due: u64,
    lost: [u32; 3],
    truncated: u32,
}

enum Delivery {
    Packet(Arc<Message>),
    Request { epoch: u64, have: u64, requester: u64, over_link: bool },
    Frame { message: Message, requester: u64 },
    Complete { epoch: u64, requester: u64 },
}

pub(crate) struct World {
    pub(crate) rng: StdRng,
    pub(crate) now: u64,
    pub(crate) processes: Vec<Option<Process>>,
    /// Exit time of each past process, by epoch.
    pub(crate) ended: BTreeMap<u64, u64>,
    /// Paths that block all traffic.
    pub(crate) partitioned: Matrix<bool>,
    /// Paths that drop packets but allow connections.
    pub(crate) udp_blocked: Matrix<bool>,
    /// Since when both ends have been alive and able to connect.
    pub(crate) connected_since: Matrix<Option<u64>>,
    /// Since when packets have also passed in both directions.
    pub(crate) udp_since: Matrix<Option<u64>>,
    pub(crate) loss: f64,
    /// Whether nodes keep their ID across restarts.
    named: bool,
    contacts: Vec<Vec<Contact>>,
    /// Pending deliveries (from, to, payload), ordered by time and sequence number.
    network: BTreeMap<(u64, u64), (usize, usize, Delivery)>,
    sent: u64,
    delivered: u64,
    spawned: u64,
}

fn addr(node: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8 + 1], 8003))
}

fn node_at(addr: SocketAddr) -> usize {
    match addr.ip() {
        std::net::IpAddr::V4(ip) => usize::from(ip.octets()[3]) - 1,
        std::net::IpAddr::V6(_) => unreachable!("all are IPv4"),
    }
}

/// Polls a timer. The first call starts it with a random delay from `within`; it resets once it fires.
fn is_over(due: &mut Option<u64>, now: u64, rng: &mut StdRng, within: Range<u64>) -> bool {
    let at = due.unwrap_or_else(|| now + rng.random_range(within));
    *due = Some(at).filter(|at| now < *at);
    due.is_none()
}

impl World {
    pub(crate) fn new(nodes: usize, mut rng: StdRng) -> World {
        let loss = rng.random_range(0.0..0.4);
        let named = rng.random();
        let mut world = World {
            rng,
            now: 0,
            processes: (0..nodes).map(|_| None).collect(),
            ended: BTreeMap::new(),
            partitioned: Default::default(),
            udp_blocked: Default::default(),
            connected_since: Default::default(),
            udp_since: Default::default(),
            loss,
            named,
            contacts: vec![vec![Contact::default(); nodes]; nodes],
            network: BTreeMap::new(),
            sent: 0,
            delivered: 0,
            spawned: 0,
        };
        for node in 0..nodes {
            world.start(node);
        }
        world
    }

    pub(crate) fn nodes(&self) -> Range<usize> {
        0..self.processes.len()
    }

    /// Starts a process with a new epoch.
    pub(crate) fn start(&mut self, node: usize) {
        self.spawned += 1;
        // Leave gaps, since a node may advance to the next epoch.
        self.start_at(node, self.spawned * 10);
    }

    /// Starts a process with the given epoch.
    pub(crate) fn start_at(&mut self, node: usize, epoch: u64) {
        let at = |port| format!("10.0.0.{}:{port}", node + 1);
        let id = if self.named { format!("n{node}") } else { format!("n{node}-{epoch}") };
        let id = id.parse().unwrap();
        let identity = Identity { id, epoch, proxy_addr: at(1), admin_addr: at(2), peer_addr: at(4) };
        let caps = Caps { nodes: 100, endpoints: 1000 };
        let mut replicator = Replicator::new(Config { identity, caps, max_packet: 300 });
        replicator.set_own_addr(addr(node));
        let truth = BTreeMap::new();
        let changed = BTreeMap::new();
        self.processes[node] = Some(Process { replicator, started: self.now, truth, changed });
        self.contacts[node] = vec![Contact::default(); self.processes.len()];
    }

    /// Ends a process, with a goodbye if it `leaves` gracefully.
    pub(crate) fn end(&mut self, node: usize, leaves: bool) {
        let Some(mut process) = self.processes[node].take() else { return };
        self.ended.insert(process.epoch(), self.now);
        if leaves {
            let (bye, to) = process.replicator.bye();
            for _ in 0..3 {
                for to in to.iter() {
                    self.packet(node, *to, bye.clone());
                }
            }
        }
    }

    pub(crate) fn set(&mut self, node: usize, route: &RouteId, listed: Listing) {
        let now = self.now;
        let Some(process) = &mut self.processes[node] else { return };
        process.replicator.set_local(route, listed, Duration::from_millis(now));
        process.changed.insert(route.clone(), now);
        match listed.upstreams {
            0 => process.truth.remove(route),
            _ => process.truth.insert(route.clone(), listed),
        };
    }

    /// Removes all network faults.
    pub(crate) fn heal(&mut self) {
        self.partitioned = Default::default();
        self.udp_blocked = Default::default();
    }

    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Whether `from` considers its link to that process healthy.
    pub(crate) fn has_link(&self, from: usize, to: usize, epoch: u64) -> bool {
        self.contacts[from][to].link == Some(epoch)
    }

    /// The node that runs the process with this epoch, if it is alive.
    pub(crate) fn node_of(&self, epoch: u64) -> Option<usize> {
        let lives = |p: &Option<Process>| p.as_ref().is_some_and(|p| p.epoch() == epoch);
        self.processes.iter().position(lives)
    }

    /// The node with this ID that `from` has a link to.
    pub(crate) fn linked_by_id(&self, from: usize, id: &NodeId) -> Option<usize> {
        let named = |to: &usize| {
            let process = self.processes[*to].as_ref();
            process.is_some_and(|p| p.replicator.identity().id == *id && self.has_link(from, *to, p.epoch()))
        };
        self.nodes().find(named)
    }

    /// Advances the clock by `by` milliseconds.
    pub(crate) fn step(&mut self, by: u64) {
        self.now += by;
        self.join();
        while let Some(entry) = self.network.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (from, to, delivery) = entry.remove();
            self.deliver(from, to, delivery);
        }
        for node in self.nodes() {
            if self.now.is_multiple_of(POLL_INTERVAL_MS) {
                for other in self.nodes().filter(|other| *other != node) {
                    self.poll_membership(node, other);
                }
            }
            self.act(node);
        }
    }

    fn time(&self) -> Duration {
        Duration::from_millis(self.now)
    }

    fn id(&self, node: usize) -> Option<Identity> {
        self.processes[node].as_ref().map(|process| process.replicator.identity().clone())
    }

    /// Whether `a` and `b` can connect.
    fn open(&self, a: usize, b: usize) -> bool {
        let alive = self.processes[a].is_some() && self.processes[b].is_some();
        alive && !self.partitioned[a][b] && !self.partitioned[b][a]
    }

    /// Whether packets pass in both directions.
    fn packets_pass(&self, a: usize, b: usize) -> bool {
        self.open(a, b) && !self.udp_blocked[a][b] && !self.udp_blocked[b][a]
    }

    fn join(&mut self) {
        for a in self.nodes() {
            for b in self.nodes().filter(|b| *b != a) {
                let open = self.open(a, b);
                let hear = self.packets_pass(a, b);
                let now = Some(self.now);
                self.connected_since[a][b] = if open { self.connected_since[a][b].or(now) } else { None };
                self.udp_since[a][b] = if hear { self.udp_since[a][b].or(now) } else { None };
            }
        }
    }

    /// Models memberlist's delayed view of `other` at `node`, including indirect probes. If packets are lost, it
    /// repeatedly finds the member over a connection and loses it again.
    fn poll_membership(&mut self, node: usize, other: usize) {
        if self.processes[node].is_none() {
            return;
        }
        let has_path = |passes: &dyn Fn(usize, usize) -> bool| {
            passes(node, other) || self.nodes().any(|k| passes(node, k) && passes(k, other))
        };
        let probed = has_path(&|a, b| self.packets_pass(a, b));
        let there = match self.id(other) {
            Some(id) if probed || has_path(&|a, b| self.open(a, b)) => Some(id),
            _ => None,
        };
        let contact = &self.contacts[node][other];
        let (wanted, within) = match (&contact.member, &there) {
            (had, there) if had == there && (probed || there.is_none()) => (None, None),
            (Some(had), now) if now.as_ref().is_none_or(|now| now == had) => (None, Some(3_000..8_000)),
            _ if probed => (there, Some(50..1_500)),
            _ => (there, Some(1_000..7_000)),
        };
        let now = self.now;
        let time = self.time();
        match within {
            None => self.contacts[node][other].member_due = None,
            Some(within) => {
                let contact = &mut self.contacts[node][other];
                if is_over(&mut contact.member_due, now, &mut self.rng, within) {
                    contact.member.clone_from(&wanted);
                    if let (Some(identity), Some(met)) = (&wanted, &mut self.processes[other]) {
                        // Joining exchanges full state over a connection.
                        let former = std::mem::replace(&mut contact.former, identity.epoch);
                        met.replicator.handle_event(Event::PreviousEpoch(former), time);
                    }
                    let event = match wanted {
                        Some(identity) => Event::Up(addr(other), identity),
                        None => Event::Down(addr(other)),
                    };
                    let Some(process) = &mut self.processes[node] else { return };
                    process.replicator.handle_event(event, time);
                }
            }
        }
        self.poll_link(node, other);
    }

    /// Models a link: dialed to active nodes, and healthy while it reaches the expected process in both directions.
    fn poll_link(&mut self, node: usize, other: usize) {
        let now = self.now;
        let time = self.time();
        let lives = match &self.processes[other] {
            Some(process) if self.open(node, other) => Some(process.epoch()),
            _ => None,
        };
        let Some(process) = &mut self.processes[node] else { return };
        let active = process.replicator.state().active_remotes();
        let active = active.into_iter().find(|node| node.gossip_addr == addr(other));
        let good = lives.filter(|epoch| active.is_some_and(|node| node.epoch == *epoch));
        let contact = &mut self.contacts[node][other];
        if contact.link == good {
            contact.link_due = None;
        } else {
            let within = if good.is_some() { 50..1_000 } else { 50..3_000 };
            if is_over(&mut contact.link_due, now, &mut self.rng, within) {
                if let Some(old) = std::mem::replace(&mut contact.link, good) {
                    process.replicator.set_link((addr(other), old), false, time);
                }
                if let Some(new) = contact.link {
                    process.replicator.set_link((addr(other), new), true, time);
                }
            }
        }
        let far: Option<Link> = contact.link.map(|epoch| (addr(other), epoch));
        if let Some(far) = far
            && now >= contact.news_due
        {
            contact.news_due = now + POLL_INTERVAL.as_millis() as u64;
            if let Some(have) = process.replicator.needs_sync(far) {
                let requester = process.epoch();
                let at = now + self.rng.random_range(1..60);
                self.queue(
                    at,
                    node,
                    other,
                    Delivery::Request { epoch: far.1, have, requester, over_link: true },
                );
            }
        }
    }

    /// Runs a node's timers and performs its actions.
    fn act(&mut self, node: usize) {
        let time = self.time();
        let Some(process) = &mut self.processes[node] else { return };
        if process.replicator.timeout() <= time {
            process.replicator.handle_timeout(time);
        }
        let requester = process.epoch();
        let actions: Vec<_> = std::iter::from_fn(|| process.replicator.next_action()).collect();
        for action in actions {
            match action {
                Action::Send(to, message) => self.packet(node, to, message),
                Action::Pull { from, epoch, have } => {
                    let at = self.now + self.rng.random_range(1..60);
                    let request = Delivery::Request { epoch, have, requester, over_link: false };
                    self.queue(at, node, node_at(from), request);
                }
                Action::StatusChanged(..) | Action::DuplicateId(_) | Action::NewEpoch => {}
            }
        }
    }

    /// Sends a packet, which may be lost (a bounded number of times), delayed or duplicated.
    fn packet(&mut self, from: usize, to: SocketAddr, message: Arc<Message>) {
        let to = node_at(to);
        let lost = self.rng.random_bool(self.loss);
        let kind = match &*message {
            Message::Heartbeat { .. } => 0,
            Message::Links { .. } => 1,
            _ => 2,
        };
        let in_a_row = &mut self.contacts[to][from].lost[kind];
        *in_a_row = if lost && *in_a_row < MAX_LOST { *in_a_row + 1 } else { 0 };
        if self.partitioned[from][to] || self.udp_blocked[from][to] || *in_a_row > 0 {
            return;
        }
        for _ in 0..if self.rng.random_bool(0.1) { 2 } else { 1 } {
            let max_delay = if self.rng.random_bool(0.05) { 1_500 } else { 80 };
            let at = self.now + self.rng.random_range(1..max_delay);
            self.queue(at, from, to, Delivery::Packet(message.clone()));
        }
    }

    fn queue(&mut self, at: u64, from: usize, to: usize, delivery: Delivery) {
        self.sent += 1;
        self.network.insert((at, self.sent), (from, to, delivery));
    }

    fn deliver(&mut self, from: usize, to: usize, delivery: Delivery) {
        self.delivered += 1;
        let time = self.time();
        let open = self.open(from, to);
        let Some(process) = &mut self.processes[to] else { return };
        let lives = |requester, process: &Process| open && process.epoch() == requester;
        match delivery {
            Delivery::Packet(message) => {
                let message = Arc::unwrap_or_clone(message);
                let _ = process.replicator.handle_message(addr(from), message, time);
            }
            Delivery::Request { epoch, have, requester, over_link: true } if lives(epoch, process) => {
                let news = process.replicator.news(epoch, have);
                if !self.respond(from, to, epoch, requester, news) {
                    self.contacts[from][to].news_due = self.now + POLL_RETRY_DELAY.as_millis() as u64;
                }
            }
            Delivery::Request { epoch, have, requester, over_link: false }
                if open && process.replicator.may_be_alive(addr(from)) =>
            {
                let response = process.replicator.changes_since(epoch, have);
                self.respond(from, to, epoch, requester, response);
            }
            Delivery::Frame { message, requester } if lives(requester, process) => {
                let _ = process.replicator.handle_message(addr(from), message, time);
            }
            Delivery::Complete { epoch, requester } if lives(requester, process) => {
                process.replicator.pulled(addr(from), epoch);
            }
            Delivery::Request { .. } | Delivery::Frame { .. } | Delivery::Complete { .. } => {}
        }
    }

    /// Sends a pull response in order. Returns `false` if it was randomly truncated.
    fn respond(
        &mut self,
        requesting_node: usize,
        owner: usize,
        epoch: u64,
        requester: u64,
        response: Vec<Message>,
    ) -> bool {
        let breaks = self.rng.random_bool(0.3);
        let contact = &mut self.contacts[requesting_node][owner];
        contact.truncated =
            if breaks && contact.truncated < MAX_TRUNCATED { contact.truncated + 1 } else { 0 };
        let truncated = contact.truncated > 0;
        let delivered_count =
            if truncated { self.rng.random_range(0..=response.len()) } else { response.len() };
        let mut at = self.now;
        for message in response.into_iter().take(delivered_count) {
            at += self.rng.random_range(1..40);
            self.queue(at, owner, requesting_node, Delivery::Frame { message, requester });
        }
        if !truncated {
            self.queue(at + 1, owner, requesting_node, Delivery::Complete { epoch, requester });
        }
        !truncated
    }
}
