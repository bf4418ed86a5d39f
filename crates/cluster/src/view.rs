//! Read-only queries for routing, status output and plugins.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;

use piko_wire::{EndpointKey, NodeId, RouteId};

use crate::member::Member;
use crate::message::{Identity, Link, Listing};
use crate::node::{RemoteNode, RemoteRoute, Status};
use crate::remote::Entry;
use crate::state::State;

/// Totals over the active nodes, including the local one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of upstreams.
    pub upstreams: u64,
}

/// A node as shown in status output.
#[derive(Debug, Clone)]
pub struct NodeView {
    /// Its ID, epoch and addresses.
    pub identity: Identity,
    /// Its gossip address. `None` for the local node.
    pub gossip_addr: Option<SocketAddr>,
    /// Its status.
    pub status: Status,
    /// The version of its table.
    pub version: u64,
    /// Its endpoints, by protocol, and their upstreams.
    pub endpoints: BTreeMap<RouteId, Listing>,
    /// IDs of the nodes that it has a healthy link to.
    pub links: BTreeSet<NodeId>,
}

/// Progress of a newly joined node's initial sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstTable {
    /// It has the table of at least one other active node.
    Here,
    /// Other nodes are active, but none of their tables has arrived.
    Pending,
    /// No other active node is known.
    NoPeers,
}

impl State {
    /// The active nodes with upstreams for an endpoint, by protocol.
    pub fn remote(&self, route: &RouteId) -> Option<Arc<[RemoteRoute]>> {
        self.routes.get(route)
    }

    /// Whether any active node, including this one, has an upstream for the route.
    pub fn has_upstream(&self, route: &RouteId) -> bool {
        self.local.endpoints().get(route).is_some() || !self.routes.entries(route).is_empty()
    }

    /// The active nodes that recently reported a healthy link to `node`.
    pub fn linked_to(&self, node: &RemoteNode) -> Vec<Arc<RemoteNode>> {
        self.with_link_to(node.as_link()).map(|member| member.remote.clone()).collect()
    }

    /// Whether this node or another has a healthy link to `node`.
    pub fn is_linked(&self, node: &RemoteNode) -> bool {
        self.links.contains(&node.as_link()) || self.with_link_to(node.as_link()).next().is_some()
    }

    /// Up to `limit` sorted endpoints that start with `prefix` and have an upstream on any node. A prefix covers one
    /// tenant: `acme/…` for `acme`, or the default tenant if it has no `/`.
    pub fn endpoints(&self, prefix: &str, limit: usize) -> Vec<EndpointKey> {
        let (tenant, name) = prefix.rsplit_once('/').map_or((None, prefix), |(t, name)| (Some(t), name));
        // `*.-` sorts before all other names, including wildcards.
        let start = if "*.".starts_with(name) { "*.-" } else { name };
        let start = tenant.map_or_else(|| start.to_owned(), |tenant| format!("{tenant}/{start}"));
        let Ok(start) = start.parse::<RouteId>() else { return Vec::new() };
        let tenant = start.endpoint.tenant.clone();
        let is_match = |key: &EndpointKey| key.tenant == tenant && key.endpoint.as_str().starts_with(name);
        // An endpoint may appear for HTTP, TCP and UDP.
        let max_routes = limit.saturating_mul(3);
        let local = self.local.endpoints().range::<RouteId, _>((Bound::Included(&start), Bound::Unbounded));
        let local = local.map(|(route, _)| &route.endpoint);
        let mut found: BTreeSet<_> = local.take_while(|key| is_match(key)).take(max_routes).collect();
        for member in self.active() {
            let remote = member.endpoints.range(Bound::Included(&start)).map(|entry| &entry.route().endpoint);
            found.extend(remote.take_while(|key| is_match(key)).take(max_routes));
        }
        found.into_iter().take(limit).cloned().collect()
    }

    /// The number of upstreams of an endpoint, across all protocols and active nodes.
    pub fn upstreams(&self, endpoint: &EndpointKey) -> u32 {
        let by = |route: RouteId| {
            let remote = self.routes.entries(&route).iter().map(Entry::listed);
            let all = remote.chain(self.local.endpoints().get(&route).copied());
            all.map(Listing::distinct).fold(0, u32::saturating_add)
        };
        RouteId::all(endpoint).into_iter().map(by).fold(0, u32::saturating_add)
    }

    /// Counts the active nodes and their upstreams.
    pub fn totals(&self) -> Totals {
        let remote: u64 = self.active().map(|member| member.endpoints.upstreams()).sum();
        Totals { nodes: self.active().count() + 1, upstreams: remote + self.local.upstreams() }
    }

    /// Every active node but this one.
    pub fn active_remotes(&self) -> Vec<Arc<RemoteNode>> {
        self.active().map(|member| member.remote.clone()).collect()
    }

    /// The ID, status and number of table entries of every known node, including the local one.
    pub fn table_sizes(&self) -> Vec<(NodeId, Status, usize)> {
        let size = |member: &Member| (member.identity.id.clone(), member.status, member.endpoints.len());
        let local = (self.identity.id.clone(), Status::Active, self.local.endpoints().len());
        self.members.values().map(size).chain([local]).collect()
    }

    /// Every known node, including the local one, sorted by ID. This copies every table.
    pub fn nodes(&self) -> Vec<NodeView> {
        let mut nodes = self.nodes_without_endpoints();
        for node in &mut nodes {
            node.endpoints = self.table_page(node.gossip_addr, None, usize::MAX).into_iter().collect();
        }
        nodes
    }

    /// Up to `limit` entries that follow `after` in the table of the node at `addr`, or of the local node for `None`.
    pub fn table_page(
        &self,
        addr: Option<SocketAddr>,
        after: Option<&RouteId>,
        limit: usize,
    ) -> Vec<(RouteId, Listing)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let Some(addr) = addr else {
            let local = self.local.endpoints().range::<RouteId, _>((start, Bound::Unbounded));
            return local.take(limit).map(|(route, listed)| (route.clone(), *listed)).collect();
        };
        let Some(member) = self.members.get(&addr) else { return Vec::new() };
        member
            .endpoints
            .range(start)
            .take(limit)
            .map(|entry| (entry.route().clone(), entry.listed()))
            .collect()
    }

    /// Like [`State::nodes`], but with empty tables, for a caller that fills them with [`State::table_page`].
    pub fn nodes_without_endpoints(&self) -> Vec<NodeView> {
        let view = |(addr, member): (&SocketAddr, &Member)| NodeView {
            identity: member.identity.clone(),
            gossip_addr: Some(*addr),
            status: member.status,
            version: member.version,
            endpoints: BTreeMap::new(),
            links: member.links.iter().filter_map(|link| self.id_of(*link)).collect(),
        };
        let mut nodes: Vec<_> = self.members.iter().map(view).collect();
        nodes.push(NodeView {
            identity: self.identity.clone(),
            gossip_addr: None,
            status: Status::Active,
            version: self.local.version(),
            endpoints: BTreeMap::new(),
            links: self.links.iter().filter_map(|link| self.id_of(*link)).collect(),
        });
        nodes.sort_by(|a, b| a.identity.id.cmp(&b.identity.id));
        nodes
    }

    /// Whether an unreachable node last listed this route.
    pub fn is_unreachable(&self, route: &RouteId) -> bool {
        let mut silent = self.members.values().filter(|member| member.status == Status::Unreachable);
        silent.any(|member| member.endpoints.get(route).is_some())
    }

    /// Whether a node with this ID is known.
    pub fn knows(&self, id: &NodeId) -> bool {
        self.identity.id == *id || self.members.values().any(|member| member.identity.id == *id)
    }

    /// The progress of the initial sync.
    pub fn first_table(&self) -> FirstTable {
        if self.active().next().is_none() {
            FirstTable::NoPeers
        } else if self.active().any(|member| member.synced && member.loading.is_none()) {
            FirstTable::Here
        } else {
            FirstTable::Pending
        }
    }

    /// Whether the table of every active node has arrived.
    pub fn has_all_tables(&self) -> bool {
        self.active().all(|member| member.synced && member.loading.is_none())
    }

    /// The ID of the node that `link` points to, which may be the local node.
    fn id_of(&self, link: Link) -> Option<NodeId> {
        if self.own == Some(link.0) {
            return Some(self.identity.id.clone());
        }
        let member = self.members.get(&link.0).filter(|member| member.as_link() == link);
        member.map(|member| member.identity.id.clone())
    }

    fn active(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.status == Status::Active)
    }

    pub(crate) fn with_link_to(&self, far: Link) -> impl Iterator<Item = &Member> {
        self.active().filter(move |member| member.links_are_fresh() && member.links.contains(&far))
    }
}
