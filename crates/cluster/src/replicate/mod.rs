//! What a node does to keep the tables the same: what happens and the time go in, what to do comes out.
//!
//! - Own changes go to every active member within [`COALESCE`], those of that time together.
//! - Each [`HEARTBEAT`] every member hears which version this node's table has, and which links it has.
//! - A node that hears of a version that it has not, or of a change that does not fit on, pulls from the owner.
//! - Where packets are lost and a link is good, the same comes over the link, when it is asked for ([`Replicator::wants_news`]).

mod event;
mod tell;
mod twins;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use event::{Action, Config, Event};
use piko_wire::RouteKey;

use crate::member::Member;
use crate::message::{Identity, Link, Listing, Message};
use crate::names::Names;
use crate::state::State;
use crate::state::apply::{FollowUp, IgnoreReason};
use crate::time::Time;
use twins::DuplicateIds;

/// Changes within this time travel together.
pub(crate) const COALESCE: Duration = Duration::from_millis(20);
/// How soon a lost last change is noticed.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);
/// How often [`Replicator::wants_news`] is to be asked about each good link.
pub const NEWS_EVERY: Duration = Duration::from_secs(1);
/// How soon a node that failed to answer is asked again. What it said of its links counts for five seconds, and is two
/// to three old by then. With a second between tries, two failures would lose the ways that lead by that node.
pub const NEWS_AGAIN: Duration = Duration::from_millis(250);
/// The same node is asked again no sooner: its answer is on the way, and so are late packets.
const MIN_PULL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node that does not answer is shown as unreachable.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// Keeps one node's view of the cluster.
pub struct Replicator {
    state: State,
    max_packet: usize,
    /// Counts this node's heartbeats, its messages of links and its goodbye.
    seq: u64,
    next_heartbeat: Time,
    /// Own changes wait until then.
    flush_at: Option<Time>,
    /// Own links have changed, and are told then.
    links_at: Option<Time>,
    pulled: HashMap<SocketAddr, Time>,
    down: HashMap<SocketAddr, Time>,
    duplicates: DuplicateIds,
    actions: VecDeque<Action>,
    /// This node has taken a later epoch than the one it began with.
    has_new_epoch: bool,
}

impl Replicator {
    /// A node that knows only itself. The first heartbeat is due at once.
    pub fn new(config: Config) -> Replicator {
        Replicator {
            state: State::new(config.identity, config.caps),
            max_packet: config.max_packet,
            seq: 0,
            next_heartbeat: Time::ZERO,
            flush_at: None,
            links_at: None,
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

    /// The names, here and elsewhere, that a look-up misses. They have a lock of their own.
    pub fn names(&self) -> Arc<Names> {
        self.state.names.clone()
    }

    /// Counts up whenever routes, statuses or others' links change.
    pub fn changes(&self) -> u64 {
        self.state.changes
    }

    /// The address that others know this node's gossip by: not a member's.
    pub fn set_own_addr(&mut self, addr: SocketAddr) {
        self.state.own = Some(addr);
    }

    /// Sets what this node has for an endpoint.
    pub fn set_local(&mut self, route: &RouteKey, listed: Listing, now: Time) {
        self.state.now = now;
        self.state.set_local(route, listed);
        self.flush_at.get_or_insert(now + COALESCE);
    }

    /// Sets whether this node has a good link to another one: it is up, its far end has said that it is that process,
    /// and it answers.
    pub fn set_link(&mut self, far: Link, good: bool, now: Time) {
        self.state.now = now;
        if self.state.set_link(far, good) {
            self.links_at.get_or_insert(now + COALESCE);
            self.report_status_changes();
        }
    }

    /// Is the node at the far end of a good link to be asked for [`Replicator::news`], as its packets are lost? Then
    /// returns the version that is here.
    pub fn wants_news(&self, far: Link) -> Option<u64> {
        let member = self.state.members.get(&far.0).filter(|member| member.as_link() == far)?;
        member.packets_are_lost().then_some(member.version)
    }

    /// Takes what happened to a member.
    pub fn handle_event(&mut self, event: Event, now: Time) {
        self.state.now = now;
        match event {
            Event::Up(addr, identity) => {
                self.down.remove(&addr);
                let is_duplicate = identity.id == self.identity().id && self.state.own != Some(addr);
                self.duplicates.up(addr, is_duplicate, now);
                if self.state.member_up(addr, identity) {
                    // A new process is asked at once, however lately the one before was.
                    self.pulled.remove(&addr);
                    self.pull(addr, now);
                }
            }
            Event::Down(addr) => {
                self.duplicates.down(addr);
                self.state.member_down(addr);
                self.down.insert(addr, now);
            }
            Event::Former(epoch) => self.advance_epoch(epoch),
        }
        self.report_status_changes();
    }

    /// Takes a later epoch than that of a process before this one. The clock was set back between the two, and to the others
    /// all that this one says is late news of the process before.
    fn advance_epoch(&mut self, former: u64) {
        // Once: two nodes that advertise the same address would outdo each other without end.
        if former > self.identity().epoch && !self.has_new_epoch {
            self.has_new_epoch = true;
            self.state.identity.epoch = former.saturating_add(1);
            self.actions.push_back(Action::NewEpoch);
        }
    }

    /// Takes what the node at that address says, in packets or in answers. What strangers say costs no more than this
    /// look-up.
    ///
    /// # Errors
    /// Says why nothing, or not all of it, was taken.
    pub fn handle_message(
        &mut self,
        from: SocketAddr,
        message: Message,
        now: Time,
    ) -> Result<(), IgnoreReason> {
        if !self.state.is_there(from) {
            return Err(IgnoreReason::NoMember);
        }
        self.state.now = now;
        let follow_up = self.state.apply(from, message);
        if follow_up == Ok(FollowUp::Pull) {
            self.pull(from, now);
        }
        self.report_status_changes();
        follow_up.map(drop)
    }

    /// A member's answer to a pull was taken to its end.
    pub fn pulled(&mut self, from: SocketAddr, epoch: u64) {
        let member = self.state.members.get_mut(&from);
        if let Some(member) = member.filter(|member| member.identity.epoch == epoch && !member.synced) {
            member.synced = true;
            self.state.changes += 1;
        }
    }

    /// Does what is due by now: own changes, heartbeat, links, and what is forgotten.
    pub fn handle_timeout(&mut self, now: Time) {
        self.state.now = now;
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush_at = None;
            self.flush();
        }
        if self.next_heartbeat <= now {
            self.next_heartbeat = now + HEARTBEAT;
            // After a pause of the whole process this is one second, not many: nobody is blamed for it.
            self.state.tick();
            self.heartbeat();
            self.forget(now);
            self.actions.extend(self.duplicates.due(now).map(Action::Twin));
            self.links_at = Some(now);
        }
        if self.links_at.is_some_and(|at| at <= now) {
            self.links_at = None;
            self.broadcast_links();
        }
        self.report_status_changes();
    }

    /// When something is due next.
    pub fn timeout(&self) -> Time {
        let due = [Some(self.next_heartbeat), self.flush_at, self.links_at];
        due.into_iter().flatten().min().unwrap_or(self.next_heartbeat)
    }

    /// The next thing to do.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Is there something to do?
    pub fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Does the node at that address count: memberlist has it, or a link reaches it?
    pub fn is_there(&self, addr: SocketAddr) -> bool {
        self.state.is_there(addr)
    }

    /// Addresses of nodes that are active and that memberlist has.
    pub fn members_in_touch(&self) -> Vec<SocketAddr> {
        self.members_where(Member::is_in_touch)
    }

    /// Addresses of all other nodes that are known: memberlist is to look for them, also where a link makes up for it.
    pub fn members_out_of_touch(&self) -> Vec<SocketAddr> {
        self.members_where(|member| !member.is_in_touch())
    }

    fn members_where(&self, predicate: impl Fn(&Member) -> bool) -> Vec<SocketAddr> {
        let found = self.state.members.iter().filter(|(_, member)| predicate(member));
        found.map(|(addr, _)| *addr).collect()
    }

    /// Addresses of those that are to hear of this node, whatever their status: a silent one may only not have been
    /// heard.
    fn reachable(&self) -> Vec<SocketAddr> {
        self.members_where(Member::is_there)
    }

    fn pull(&mut self, from: SocketAddr, now: Time) {
        self.pulled.retain(|_, at| now.saturating_sub(*at) < MIN_PULL_INTERVAL);
        let Some(member) = self.state.members.get(&from) else { return };
        if self.pulled.contains_key(&from) {
            return;
        }
        self.pulled.insert(from, now);
        let (epoch, have) = (member.identity.epoch, member.version);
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

    fn report_status_changes(&mut self) {
        let changes = self.state.status_changes.drain(..);
        self.actions.extend(changes.map(|(addr, id, status)| Action::Note(addr, id, status)));
    }
}
