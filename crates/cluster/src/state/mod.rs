//! Cluster state: every node's table and the routes derived from them.
//!
//! `(epoch, version)` orders all changes to a table, so messages may be duplicated, delayed or reordered. Missing
//! changes are pulled from the owner.

pub(crate) mod apply;
mod backlog;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use piko_wire::{EndpointKey, NodeId, RouteId};

use crate::job::Job;
use crate::local::Local;
use crate::lost_endpoints::LostEndpoints;
use crate::member::Member;
use crate::message::{Identity, Link, Listing};
use crate::names::Names;
use crate::node::Status;
use crate::remote::Routes;
use crate::time::Time;
use crate::transition::{Cause, Transition};

/// The known members, their tables and the derived routes.
pub struct State {
    pub(crate) caps: Caps,
    pub(crate) identity: Identity,
    /// This node's gossip address, once it is known.
    pub(crate) own: Option<SocketAddr>,
    pub(crate) local: Local,
    /// The processes that this node has a healthy link to.
    pub(crate) links: BTreeSet<Link>,
    pub(crate) members: BTreeMap<SocketAddr, Member>,
    pub(crate) routes: Routes,
    /// Unfinished work on whole tables, oldest first.
    backlog: VecDeque<Job>,
    /// Mixed-case and wildcard names from all tables.
    pub(crate) names: Arc<Names>,
    /// Endpoints that were removed from any table.
    pub(crate) gone: LostEndpoints,
    /// The current time, as passed to the replicator.
    pub(crate) now: Time,
    /// Increases whenever routes, statuses or other nodes' links change.
    pub(crate) changes: u64,
    /// Status changes that have not been reported yet.
    pub(crate) status_changes: Vec<(SocketAddr, NodeId, Status)>,
    /// Transitions that have not been taken yet. `None` until there is a reader.
    pub(crate) transitions: Option<Vec<Transition>>,
}

/// Limits on the state kept for other nodes.
#[derive(Debug, Clone, Copy)]
pub struct Caps {
    /// Maximum number of other nodes, including inactive ones.
    pub nodes: usize,
    /// Maximum endpoints per node.
    pub endpoints: usize,
}

impl State {
    pub(crate) fn new(identity: Identity, caps: Caps) -> State {
        State {
            caps,
            identity,
            own: None,
            local: Local::default(),
            links: BTreeSet::new(),
            members: BTreeMap::new(),
            routes: Routes::new(),
            backlog: VecDeque::new(),
            names: Arc::default(),
            gone: LostEndpoints::default(),
            now: Time::ZERO,
            changes: 0,
            status_changes: Vec::new(),
            transitions: None,
        }
    }

    /// Sets the local listing of an endpoint.
    pub(crate) fn set_local(&mut self, route: &RouteId, listed: Listing) {
        let was_online = self.is_online(&route.endpoint);
        match (self.local.set(route, listed), listed.upstreams > 0) {
            (false, true) => self.names.learn(&route.endpoint),
            (true, false) => self.record_loss(&route.endpoint),
            _ => {}
        }
        let epoch = self.identity.epoch;
        let version = self.local.version();
        self.record_transition(
            &route.endpoint,
            was_online,
            Cause { epoch, version, step: 0, is_baseline: false },
        );
    }

    fn is_online(&self, endpoint: &EndpointKey) -> bool {
        RouteId::all(endpoint)
            .iter()
            .any(|route| self.routes.contains(route) || self.local.endpoints().contains_key(route))
    }

    fn record_transition(&mut self, endpoint: &EndpointKey, was_online: bool, cause: Cause) {
        let online = self.is_online(endpoint);
        if online == was_online || (online && cause.is_baseline) {
            return;
        }
        if let Some(transitions) = &mut self.transitions {
            let Cause { epoch, version, .. } = cause;
            transitions.push(Transition { endpoint: endpoint.clone(), online, epoch, version });
        }
    }

    fn record_loss(&mut self, endpoint: &EndpointKey) {
        self.names.forget(endpoint);
        self.gone.lost(endpoint, self.now);
    }

    /// When the endpoint was last removed from a table. Returns `None` if there is no record of it.
    pub fn gone_since(&self, endpoint: &EndpointKey) -> Option<Time> {
        self.gone.since(endpoint)
    }

    /// The last `max` endpoints that have lost all their upstreams since `start`.
    pub fn offline(&self, start: Time, max: usize) -> Vec<EndpointKey> {
        let mut lost: Vec<_> = self.gone.iter().filter(|(_, at)| **at >= start).collect();
        lost.sort_unstable_by_key(|(_, at)| std::cmp::Reverse(**at));
        let is_offline =
            |endpoint: &&EndpointKey| !RouteId::all(endpoint).iter().any(|route| self.has_upstream(route));
        lost.into_iter().map(|(endpoint, _)| endpoint).filter(is_offline).take(max).cloned().collect()
    }

    /// Records that a member is up. Returns whether to pull its table.
    pub(crate) fn member_up(&mut self, addr: SocketAddr, identity: Identity) -> bool {
        if identity.id == self.identity.id || Some(addr) == self.own {
            return false;
        }
        let known = self.members.get_mut(&addr);
        if known.as_ref().is_some_and(|member| member.identity.epoch > identity.epoch) {
            return false; // a delayed event from an earlier epoch
        }
        let new = known.is_none();
        if let Some(member) = known.filter(|member| member.identity == identity) {
            let before = member.status;
            member.up();
            self.update_status(addr);
            return before != Status::Active && self.is_active(addr);
        }
        if new && !self.evict() {
            return false;
        }
        self.forget(addr);
        self.status_changes.push((addr, identity.id.clone(), Status::Active));
        self.members.insert(addr, Member::new(addr, identity));
        self.changes += 1;
        true
    }

    /// memberlist has lost a member.
    pub(crate) fn member_down(&mut self, addr: SocketAddr) {
        if let Some(member) = self.members.get_mut(&addr) {
            member.member = false;
            self.update_status(addr);
        }
    }

    /// A process has shut down gracefully.
    pub(crate) fn member_left(&mut self, id: &NodeId, epoch: u64) {
        let found = self.members.iter_mut().find(|(_, m)| m.identity.id == *id && m.identity.epoch == epoch);
        if let Some((&addr, member)) = found {
            member.on_bye(u64::MAX);
            self.update_status(addr);
        }
    }

    /// Advances by one second and marks members that have been silent too long as unreachable.
    pub(crate) fn tick(&mut self) {
        for member in self.members.values_mut() {
            member.tick(self.links.contains(&member.as_link()));
        }
        self.update_all_statuses();
    }

    /// Sets whether the link to a process is healthy. Returns whether that changed.
    pub(crate) fn set_link(&mut self, far: Link, good: bool) -> bool {
        let changed = if good { self.links.insert(far) } else { self.links.remove(&far) };
        if good && let Some(member) = self.members.get_mut(&far.0).filter(|member| member.as_link() == far) {
            member.linked();
            self.update_status(far.0);
        }
        changed
    }

    /// Updates every member, since one member's status depends on the others' links.
    fn update_all_statuses(&mut self) {
        let all: Vec<_> = self.members.keys().copied().collect();
        for addr in all {
            self.update_status(addr);
        }
    }

    /// Forgets a node and its routes.
    pub(crate) fn forget(&mut self, addr: SocketAddr) {
        if let Some(member) = self.members.remove(&addr) {
            self.queue_retire(addr, member.status_change(), member.endpoints);
        }
    }

    /// Whether the node is inactive and a newer process at another address has its ID.
    pub(crate) fn has_successor(&self, addr: SocketAddr) -> bool {
        let Some(gone) = self.members.get(&addr).filter(|member| member.status != Status::Active) else {
            return false;
        };
        let gone = &gone.identity;
        self.members.values().any(|m| m.identity.id == gone.id && m.identity.epoch > gone.epoch)
    }

    /// Whether the node at `addr` may be alive, so its messages are accepted.
    pub(crate) fn may_be_alive(&self, addr: SocketAddr) -> bool {
        self.members.get(&addr).is_some_and(Member::may_be_alive)
    }

    /// Whether admitting a node at `addr` stays within the node limit.
    pub fn has_room(&self, addr: SocketAddr) -> bool {
        let others =
            || self.members.iter().filter(|(at, member)| member.may_be_alive() && **at != addr).count();
        self.members.len() < self.caps.nodes || others() < self.caps.nodes
    }

    /// Frees a slot for one more node if needed, by evicting a dead one. Returns whether a slot is available.
    fn evict(&mut self) -> bool {
        if self.members.len() < self.caps.nodes {
            return true;
        }
        let gone = self.members.iter().find(|(_, member)| !member.may_be_alive()).map(|(addr, _)| *addr);
        if let Some(gone) = gone {
            self.forget(gone);
        }
        gone.is_some()
    }

    /// Recomputes a node's status, and its routes if the status changed.
    fn update_status(&mut self, addr: SocketAddr) {
        let Some(member) = self.members.get(&addr) else { return };
        let id = &member.identity.id;
        let before = member.status;
        let status = member.compute_status(|| self.with_link_to(member.as_link()).next().is_some());
        if status == before {
            return;
        }
        self.status_changes.push((addr, id.clone(), status));
        self.changes += 1;
        let cause = member.status_change();
        let Some(member) = self.members.get_mut(&addr) else { return };
        member.status = status;
        if status == Status::Left {
            let table = member.clear();
            self.queue_retire(addr, cause, table);
        } else {
            self.queue_reroute(addr, cause);
        }
    }

    pub(crate) fn is_active(&self, addr: SocketAddr) -> bool {
        self.members.get(&addr).is_some_and(|member| member.status == Status::Active)
    }

    /// Updates the routes for a series of changes to the table of the node at `addr`.
    fn reroute_all(&mut self, addr: SocketAddr, mut cause: Cause, routes: &[RouteId]) {
        for route in routes {
            self.reroute(addr, cause, route);
            cause.version = cause.version.wrapping_add(cause.step);
        }
    }

    /// Makes a route agree with the current status and table of the node at `addr`.
    fn reroute(&mut self, addr: SocketAddr, cause: Cause, route: &RouteId) {
        self.changes += 1;
        let was_online = self.is_online(&route.endpoint);
        let was_routed = self.routes.contains(route);
        let member = self.members.get(&addr).filter(|member| member.status == Status::Active);
        let entry = member.and_then(|member| member.endpoints.get(route)).cloned();
        self.routes.set(route, addr, entry);
        match (was_routed, self.routes.contains(route)) {
            (false, true) => self.names.learn(&route.endpoint),
            (true, false) => self.record_loss(&route.endpoint),
            _ => {}
        }
        self.record_transition(&route.endpoint, was_online, cause);
    }
}
