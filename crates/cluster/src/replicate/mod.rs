//! The replication state machine: events and time in, actions out.
//!
//! - Local changes are batched for [`COALESCE`], then sent to every active member.
//! - Every [`HEARTBEAT`], each member is sent the local table's version and the local node's links.
//! - A node that sees a newer version or a gap in the changes pulls from the owner.
//! - If packets are lost but a link is healthy, the node polls over the link ([`Replicator::needs_sync`]).

mod duplicate_id;
mod event;
mod send;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use event::{Action, Config, Event};
use piko_wire::{NodeId, RouteId};

use crate::member::Member;
use crate::message::{Identity, Link, Listing, Message};
use crate::names::Names;
use crate::state::State;
use crate::state::apply::{FollowUp, IgnoreReason};
use crate::time::Time;
use crate::transition::Transition;
use duplicate_id::DuplicateIds;

/// Window for batching local changes.
pub(crate) const COALESCE: Duration = Duration::from_millis(20);
/// Heartbeat interval, which bounds the time to notice a lost final change.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);
/// How often the driver should call [`Replicator::needs_sync`] for each active node.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Retry delay after a failed poll. A node's reported links expire after five seconds and are two to three seconds old
/// by then. With one second between attempts, two failures would lose the relay paths through that node.
pub const POLL_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Minimum interval between pulls from one node, since its response or delayed packets may still be in flight.
const MIN_PULL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause between batches of the backlog, in which requests get the driver's lock.
const BACKLOG_PAUSE: Duration = Duration::from_millis(1);
/// How long an unresponsive node is listed as unreachable.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// Maintains one node's view of the cluster.
pub struct Replicator {
    state: State,
    max_packet: usize,
    /// Sequence number shared by heartbeats, links messages and the goodbye.
    seq: u64,
    next_heartbeat: Time,
    /// When pending local changes are sent.
    flush_at: Option<Time>,
    /// When changed local links are sent.
    links_at: Option<Time>,
    /// When the next batch of the backlog runs.
    backlog_at: Option<Time>,
    pulled: HashMap<SocketAddr, Time>,
    down: HashMap<SocketAddr, Time>,
    duplicates: DuplicateIds,
    actions: VecDeque<Action>,
    /// Whether the epoch has been advanced since startup.
    has_new_epoch: bool,
}

impl Replicator {
    /// Creates a replicator with no members. The first heartbeat is due immediately.
    pub fn new(config: Config) -> Replicator {
        Replicator {
            state: State::new(config.identity, config.caps),
            max_packet: config.max_packet,
            seq: 0,
            next_heartbeat: Time::ZERO,
            flush_at: None,
            links_at: None,
            backlog_at: None,
            pulled: HashMap::new(),
            down: HashMap::new(),
            duplicates: DuplicateIds::default(),
            actions: VecDeque::new(),
            has_new_epoch: false,
        }
    }

    /// The tables and members known so far.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// This node's identity. Only its epoch may change, and only once.
    pub fn identity(&self) -> &Identity {
        &self.state.identity
    }

    /// The index of mixed-case and wildcard names. It has its own lock.
    pub fn names(&self) -> Arc<Names> {
        self.state.names.clone()
    }

    /// A counter that increases whenever routes, statuses or other nodes' links change.
    pub fn changes(&self) -> u64 {
        self.state.changes
    }

    /// The endpoints that went online or offline since the last call, in order. The first call starts the recording,
    /// and the caller must then keep calling.
    pub fn take_transitions(&mut self) -> Vec<Transition> {
        self.state.transitions.replace(Vec::new()).unwrap_or_default()
    }

    /// Sets the local node's advertised gossip address, so it is never treated as a member.
    pub fn set_own_addr(&mut self, addr: SocketAddr) {
        self.state.own = Some(addr);
    }

    /// Sets the local listing of an endpoint.
    pub fn set_local(&mut self, route: &RouteId, listed: Listing, now: Time) {
        self.state.now = now;
        self.state.set_local(route, listed);
        self.flush_at.get_or_insert(now + COALESCE);
    }

    /// Sets whether the link to another node is healthy: connected, responsive, and confirmed to reach that process.
    pub fn set_link(&mut self, far: Link, good: bool, now: Time) {
        self.state.now = now;
        if self.state.set_link(far, good) {
            self.links_at.get_or_insert(now + COALESCE);
            self.follow_through(now);
        }
    }

    /// If a node's packets or the pulls from it are being lost, returns the local version of its table. The driver should
    /// then poll it for [`Replicator::news`], over a link or a detour.
    pub fn needs_sync(&self, far: Link) -> Option<u64> {
        let member = self.state.members.get(&far.0).filter(|member| member.as_link() == far)?;
        (member.packets_are_lost() || member.pulls_are_lost()).then_some(member.version)
    }

    /// Handles a membership event.
    pub fn handle_event(&mut self, event: Event, now: Time) {
        self.state.now = now;
        match event {
            Event::Up(addr, identity) => {
                self.down.remove(&addr);
                let is_duplicate = identity.id == self.identity().id && self.state.own != Some(addr);
                self.duplicates.up(addr, is_duplicate, now);
                if self.state.member_up(addr, identity) {
                    // Pull from a new process immediately, even if its predecessor was just pulled.
                    self.pulled.remove(&addr);
                    self.pull(addr, now);
                }
            }
            Event::Down(addr) => {
                self.duplicates.down(addr);
                self.state.member_down(addr);
                self.down.insert(addr, now);
            }
            Event::PreviousEpoch(epoch) => self.advance_epoch(epoch),
        }
        self.follow_through(now);
    }

    /// Moves the epoch past that of a previous process. If the clock was set back between the two, peers would
    /// otherwise discard this process's messages as out of date.
    fn advance_epoch(&mut self, former: u64) {
        // Only once: two nodes that advertise the same address would otherwise escalate forever.
        if former > self.identity().epoch && !self.has_new_epoch {
            self.has_new_epoch = true;
            self.state.identity.epoch = former.saturating_add(1);
            self.actions.push_back(Action::NewEpoch);
        }
    }

    /// Handles a message from a packet or a pull response. Messages from non-members cost only one lookup.
    ///
    /// # Errors
    /// If the message was ignored in whole or in part.
    pub fn handle_message(
        &mut self,
        from: SocketAddr,
        message: Message,
        now: Time,
    ) -> Result<(), IgnoreReason> {
        if !self.state.may_be_alive(from) {
            return Err(IgnoreReason::NoMember);
        }
        self.state.now = now;
        let follow_up = self.state.apply(from, message);
        if follow_up == Ok(FollowUp::Pull) {
            self.pull(from, now);
        }
        self.follow_through(now);
        follow_up.map(drop)
    }

    /// Handles a goodbye that arrived over a link. Unlike a packet, it also counts from an unreachable node: without
    /// packets, a node becomes that once it has closed its peer port.
    pub fn handle_goodbye(&mut self, id: &NodeId, epoch: u64, now: Time) {
        self.state.now = now;
        self.state.member_left(id, epoch);
        self.follow_through(now);
    }

    /// Records that a pull from a member completed.
    pub fn pulled(&mut self, from: SocketAddr, epoch: u64) {
        let member = self.state.members.get_mut(&from);
        if let Some(member) = member.filter(|member| member.identity.epoch == epoch) {
            self.state.changes += u64::from(!member.synced);
            member.synced = true;
            member.pending_pulls = 0;
        }
    }

    /// Runs the timers that are due: local changes, heartbeat, links, member expiry and the backlog.
    pub fn handle_timeout(&mut self, now: Time) {
        self.state.now = now;
        self.backlog_at = self.backlog_at.filter(|at| *at > now);
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush_at = None;
            self.flush();
        }
        if self.next_heartbeat <= now {
            self.next_heartbeat = now + HEARTBEAT;
            // A stall of this process counts as one second, so peers are not marked unreachable for it.
            self.state.tick();
            self.heartbeat();
            self.forget(now);
            self.actions.extend(self.duplicates.due(now).map(Action::DuplicateId));
            self.links_at = Some(now);
        }
        if self.links_at.is_some_and(|at| at <= now) {
            self.links_at = None;
            self.broadcast_links();
        }
        self.follow_through(now);
    }

    /// The time at which the next timer is due.
    pub fn timeout(&self) -> Time {
        let due = [Some(self.next_heartbeat), self.flush_at, self.links_at, self.backlog_at];
        due.into_iter().flatten().min().unwrap_or(self.next_heartbeat)
    }

    /// Takes the next pending action.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Whether any actions are pending.
    pub fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Whether the node at `addr` is a memberlist member or reachable over a link.
    pub fn may_be_alive(&self, addr: SocketAddr) -> bool {
        self.state.may_be_alive(addr)
    }

    /// Addresses of active nodes that are memberlist members.
    pub fn healthy_members(&self) -> Vec<SocketAddr> {
        self.members_where(Member::is_in_touch)
    }

    /// Addresses of all other known nodes. memberlist should try to rejoin them, even if a link keeps them active.
    pub fn members_to_rejoin(&self) -> Vec<SocketAddr> {
        self.members_where(|member| !member.is_in_touch())
    }

    fn members_where(&self, predicate: impl Fn(&Member) -> bool) -> Vec<SocketAddr> {
        let found = self.state.members.iter().filter(|(_, member)| predicate(member));
        found.map(|(addr, _)| *addr).collect()
    }

    /// Addresses to broadcast to. Includes silent members, whose own packets may merely have been lost.
    fn reachable(&self) -> Vec<SocketAddr> {
        self.members_where(Member::may_be_alive)
    }

    fn pull(&mut self, from: SocketAddr, now: Time) {
        self.pulled.retain(|_, at| now.saturating_sub(*at) < MIN_PULL_INTERVAL);
        let Some(member) = self.state.members.get(&from) else { return };
        if self.pulled.contains_key(&from) {
            return;
        }
        self.pulled.insert(from, now);
        // The owner responds with a snapshot to a version that it does not know.
        let have = if member.needs_snapshot(self.state.caps.endpoints) { u64::MAX } else { member.version };
        let epoch = member.identity.epoch;
        self.actions.push_back(Action::Pull { from, epoch, have });
    }

    fn forget(&mut self, now: Time) {
        let state = &mut self.state;
        self.down.retain(|addr, since| {
            if state.is_active(*addr) {
                *since = now; // a link reaches it
            }
            let keep = now.saturating_sub(*since) < FORGET_AFTER && !state.has_successor(*addr);
            if !keep {
                state.forget(*addr);
            }
            keep
        });
    }

    /// Runs a batch of the backlog unless one is scheduled, and reports status changes. Small tables thus take effect
    /// at once.
    fn follow_through(&mut self, now: Time) {
        if self.backlog_at.is_none() {
            self.state.run_backlog();
            self.backlog_at = self.state.has_backlog().then_some(now + BACKLOG_PAUSE);
        }
        let changes = self.state.status_changes.drain(..);
        self.actions.extend(changes.map(|(addr, id, status)| Action::StatusChanged(addr, id, status)));
    }
}
