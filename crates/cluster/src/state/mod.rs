//! What a node knows of the cluster: every node's table, and the routes that follow from them.
//!
//! `(epoch, version)` orders all changes of a table, so messages may come twice, late, or in any order. What is
//! missing is pulled from the owner.

pub(crate) mod apply;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use piko_wire::{EndpointKey, NodeId, RouteKey};

use crate::gone::LostEndpoints;
use crate::local::Local;
use crate::member::Member;
use crate::message::{Identity, Link, Listing};
use crate::names::Names;
use crate::node::{Load, RemoteRoute, Status};
use crate::time::Time;

/// The tables and members that a node knows, and the routes they give.
pub struct State {
    pub(crate) caps: Caps,
    pub(crate) identity: Identity,
    /// This node's gossip address, once it is known.
    pub(crate) own: Option<SocketAddr>,
    pub(crate) local: Local,
    /// The processes this one has a good link to.
    pub(crate) links: BTreeSet<Link>,
    pub(crate) members: BTreeMap<SocketAddr, Member>,
    pub(crate) routes: HashMap<RouteKey, Arc<[RemoteRoute]>>,
    /// Of all tables: names that a look-up misses.
    pub(crate) names: Arc<Names>,
    /// Of all tables: endpoints that were lost.
    pub(crate) gone: LostEndpoints,
    /// The moment of what is being done, as the replicator was told.
    pub(crate) now: Time,
    /// Counts up at each change of routes, of statuses and of others' links.
    pub(crate) changes: u64,
    /// Members whose status has changed, for the log.
    pub(crate) status_changes: Vec<(SocketAddr, NodeId, Status)>,
}

/// What other nodes may make this one remember.
#[derive(Debug, Clone, Copy)]
pub struct Caps {
    /// Other nodes at most, those that are gone included.
    pub nodes: usize,
    /// Endpoints of each node at most.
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
            routes: HashMap::new(),
            names: Arc::default(),
            gone: LostEndpoints::default(),
            now: Time::ZERO,
            changes: 0,
            status_changes: Vec::new(),
        }
    }

    /// Sets what this node has for an endpoint.
    pub(crate) fn set_local(&mut self, route: &RouteKey, listed: Listing) {
        match (self.local.set(route, listed), listed.upstreams > 0) {
            (false, true) => self.names.learn(&route.endpoint),
            (true, false) => self.record_loss(&route.endpoint),
            _ => {}
        }
    }

    fn record_loss(&mut self, endpoint: &EndpointKey) {
        self.names.forget(endpoint);
        self.gone.lost(endpoint, self.now);
    }

    /// When a table lost an endpoint last. Returns `None` if none ever had it, as far as is remembered.
    pub fn gone_since(&self, endpoint: &EndpointKey) -> Option<Time> {
        self.gone.since(endpoint)
    }

    /// A member is there. Says whether to ask for its table.
    pub(crate) fn member_up(&mut self, addr: SocketAddr, identity: Identity) -> bool {
        if identity.id == self.identity.id || Some(addr) == self.own {
            return false;
        }
        let known = self.members.get_mut(&addr);
        if known.as_ref().is_some_and(|member| member.identity.epoch > identity.epoch) {
            return false; // late news of the process before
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

    /// A second has gone by: members that were not heard of for too long are unreachable.
    pub(crate) fn tick(&mut self) {
        for member in self.members.values_mut() {
            member.tick(self.links.contains(&member.as_link()));
        }
        self.update_all_statuses();
    }

    /// Sets whether this node has a good link to a process. Returns `false` if it was so before.
    pub(crate) fn set_link(&mut self, far: Link, good: bool) -> bool {
        let changed = if good { self.links.insert(far) } else { self.links.remove(&far) };
        if good && let Some(member) = self.members.get_mut(&far.0).filter(|member| member.as_link() == far) {
            member.linked();
            self.update_status(far.0);
        }
        changed
    }

    /// What is known of one member depends on the others' links.
    fn update_all_statuses(&mut self) {
        let all: Vec<_> = self.members.keys().copied().collect();
        all.into_iter().for_each(|addr| self.update_status(addr));
    }

    /// Forgets a node and its routes.
    pub(crate) fn forget(&mut self, addr: SocketAddr) {
        if let Some(member) = self.members.remove(&addr) {
            self.reroute(member.endpoints.into_keys());
        }
    }

    /// Is a node gone whose id a later process has, at another address?
    pub(crate) fn has_successor(&self, addr: SocketAddr) -> bool {
        let Some(gone) = self.members.get(&addr).filter(|member| member.status != Status::Active) else {
            return false;
        };
        let gone = &gone.identity;
        self.members.values().any(|m| m.identity.id == gone.id && m.identity.epoch > gone.epoch)
    }

    /// May the node at that address be there, so that it counts what it says?
    pub(crate) fn is_there(&self, addr: SocketAddr) -> bool {
        self.members.get(&addr).is_some_and(Member::is_there)
    }

    /// May memberlist take a node at that address? So many at once, and no more.
    pub fn has_room(&self, addr: SocketAddr) -> bool {
        let others = || self.members.iter().filter(|(at, member)| member.is_there() && **at != addr).count();
        self.members.len() < self.caps.nodes || others() < self.caps.nodes
    }

    /// Is there a place for one more node? One that is gone gives its up.
    fn evict(&mut self) -> bool {
        if self.members.len() < self.caps.nodes {
            return true;
        }
        let gone = self.members.iter().find(|(_, member)| !member.is_there()).map(|(addr, _)| *addr);
        if let Some(gone) = gone {
            self.forget(gone);
        }
        gone.is_some()
    }

    /// Makes a node's status what is known of it.
    fn update_status(&mut self, addr: SocketAddr) {
        let Some(member) = self.members.get(&addr) else { return };
        let (id, before) = (&member.identity.id, member.status);
        let status = member.compute_status(|| self.with_link_to(member.as_link()).next().is_some());
        if status == before {
            return;
        }
        self.status_changes.push((addr, id.clone(), status));
        self.changes += 1;
        let endpoints: Vec<_> = member.endpoints.keys().cloned().collect();
        if let Some(member) = self.members.get_mut(&addr) {
            member.status = status;
            if status == Status::Left {
                member.clear();
            }
        }
        self.reroute(endpoints);
    }

    pub(crate) fn is_active(&self, addr: SocketAddr) -> bool {
        self.members.get(&addr).is_some_and(|member| member.status == Status::Active)
    }

    /// Rebuilds the routes of endpoints that changed.
    fn reroute(&mut self, endpoints: impl IntoIterator<Item = RouteKey>) {
        for endpoint in endpoints {
            self.changes += 1;
            let active = self.members.values().filter(|member| member.status == Status::Active);
            let before = self.routes.get(&endpoint);
            // Requests in flight there stay counted.
            let load = |member: &Member| {
                let same = before.iter().flat_map(|all| all.iter()).find(|route| route.node == member.remote);
                same.map_or_else(Load::default, |route| route.load.clone())
            };
            let routes: Arc<[RemoteRoute]> = active
                .filter_map(|member| {
                    let listed = *member.endpoints.get(&endpoint)?;
                    Some(RemoteRoute { node: member.remote.clone(), listed, load: load(member) })
                })
                .collect();
            if routes.is_empty() {
                if self.routes.remove(&endpoint).is_some() {
                    self.record_loss(&endpoint.endpoint);
                }
            } else if self.routes.insert(endpoint.clone(), routes).is_none() {
                self.names.learn(&endpoint.endpoint);
            }
        }
    }
}
