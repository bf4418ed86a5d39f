//! The shared view of the cluster: routing and status read it; the registry, the links and gossip write it.
//!
//! Wraps [`Replicator`], which holds the logic, with a lock, a clock and change notifications.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use piko_cluster::{
    Action, Config, Event, FirstTable, Identity, IgnoreReason, Link, Listing, Message, Names, NodeView,
    RemoteNode, RemoteRoute, Replicator, State, Status, Time, Totals, Transition,
};
use piko_wire::{EndpointKey, NodeId, RouteId};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Table entries copied per acquisition of the lock. A writer waits for the copy, and requests wait for the writer.
const PAGE: usize = 4096;
/// The epoch of an [`unknown_node`].
const UNKNOWN_EPOCH: u64 = u64::MAX;

/// This node's view of the cluster.
pub(crate) struct Table {
    replicator: RwLock<Replicator>,
    names: Arc<Names>,
    /// The addresses of `cluster.join` at which a node may be running that could not be joined.
    unjoined: RwLock<Vec<SocketAddr>>,
    /// The addresses of other running nodes with this one's ID.
    duplicates: RwLock<Vec<SocketAddr>>,
    start: Instant,
    /// Wakes the driver when there is a new action or an earlier deadline.
    wake: Notify,
    /// Publishes [`Replicator::changes`] to routing.
    changes: watch::Sender<u64>,
}

impl Table {
    /// Creates a table that contains only this node.
    pub(crate) fn new(config: Config) -> Self {
        let replicator = Replicator::new(config);
        Table {
            names: replicator.names(),
            replicator: RwLock::new(replicator),
            unjoined: RwLock::default(),
            duplicates: RwLock::default(),
            start: Instant::now(),
            wake: Notify::new(),
            changes: watch::Sender::new(0),
        }
    }

    /// This node's ID.
    pub(crate) fn local_id(&self) -> NodeId {
        self.replicator.read().identity().id.clone()
    }

    /// This node's ID, epoch and addresses.
    pub(crate) fn identity(&self) -> Identity {
        self.replicator.read().identity().clone()
    }

    /// Sets this node's listing for an endpoint. The change is sent to other nodes within 20 ms.
    pub(crate) fn set_local(&self, route: &RouteId, listed: Listing) {
        self.write(|replicator, now| replicator.set_local(route, listed, now));
    }

    /// Sets whether the link to another node is healthy. The change is sent to other nodes within 20 ms.
    pub(crate) fn set_link(&self, far: Link, good: bool) {
        self.write(|replicator, now| replicator.set_link(far, good, now));
    }

    /// Returns the local version of a peer's table if updates must be fetched over the link because gossip missed them.
    pub(crate) fn needs_sync(&self, far: Link) -> Option<u64> {
        self.replicator.read().needs_sync(far)
    }

    /// The updates for a peer that syncs over its link.
    pub(crate) fn news(&self, epoch: u64, have: u64) -> Vec<Message> {
        self.write(|replicator, _| replicator.news(epoch, have))
    }

    /// Applies a complete response to a sync over a link.
    pub(crate) fn apply_updates(&self, far: Link, news: Vec<Message>) -> Result<(), IgnoreReason> {
        let mut result = Ok(());
        for message in news {
            result = result.and(self.write(|replicator, now| replicator.handle_message(far.0, message, now)));
        }
        self.pulled(far.0, far.1);
        result
    }

    /// The index of local and remote names that an exact lookup misses.
    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    /// The active nodes with upstreams for an endpoint, by protocol.
    pub(crate) fn remote(&self, route: &RouteId) -> Option<Arc<[RemoteRoute]>> {
        self.read(|state| state.remote(route))
    }

    /// Whether an unreachable node was last known to serve the route.
    pub(crate) fn is_unreachable(&self, route: &RouteId) -> bool {
        self.read(|state| state.is_unreachable(route))
    }

    /// The last `max` endpoints that have lost all their upstreams `within` this time.
    pub(crate) fn offline(&self, within: Duration, max: usize) -> Vec<EndpointKey> {
        self.read(|state| state.offline(self.start.elapsed().saturating_sub(within), max))
    }

    /// The time since the endpoint disappeared from all tables, or `None` if there is no record of it.
    pub(crate) fn gone_for(&self, endpoint: &EndpointKey) -> Option<Duration> {
        let since = self.read(|state| state.gone_since(endpoint))?;
        Some(self.start.elapsed().saturating_sub(since))
    }

    /// The nodes that have a healthy link to `node`.
    pub(crate) fn linked_to(&self, node: &RemoteNode) -> Vec<Arc<RemoteNode>> {
        self.read(|state| state.linked_to(node))
    }

    /// Whether any active node has an upstream for the route.
    pub(crate) fn has_upstream(&self, route: &RouteId) -> bool {
        self.read(|state| state.has_upstream(route))
    }

    /// Endpoints with an upstream anywhere whose name starts with `prefix`, in order, at most `limit`.
    pub(crate) fn endpoints(&self, prefix: &str, limit: usize) -> Vec<EndpointKey> {
        self.read(|state| state.endpoints(prefix, limit))
    }

    /// The number of upstreams of an endpoint, across all protocols and active nodes.
    pub(crate) fn upstreams(&self, endpoint: &EndpointKey) -> u32 {
        self.read(|state| state.upstreams(endpoint))
    }

    /// The numbers of active nodes and their upstreams.
    pub(crate) fn totals(&self) -> Totals {
        self.read(State::totals)
    }

    /// Every active node but this one.
    pub(crate) fn active_remotes(&self) -> Vec<Arc<RemoteNode>> {
        self.read(State::active_remotes)
    }

    /// Every known node, this one included, by id. This copies every table, which may change between pages.
    pub(crate) fn nodes(&self) -> Vec<NodeView> {
        let mut nodes = self.read(members);
        for node in &mut nodes {
            loop {
                let after = node.endpoints.last_key_value().map(|(route, _)| route);
                let page = self.read(|state| state.table_page(node.gossip_addr, after, PAGE));
                let is_last = page.len() < PAGE;
                node.endpoints.extend(page);
                if is_last {
                    break;
                }
            }
        }
        nodes
    }

    /// The other nodes that should be there, without their tables. Whatever addresses the whole cluster counts these: an
    /// unreachable node may still be serving clients.
    pub(crate) fn other_members(&self) -> Vec<NodeView> {
        let mut nodes = self.read(members);
        let unjoined: BTreeSet<_> =
            self.unjoined.read().iter().chain(&*self.duplicates.read()).copied().collect();
        // A node that has left may be back with another secret, or behind a partition.
        nodes.retain(|node| node.status != Status::Left);
        let unknown =
            unjoined.into_iter().filter(|addr| nodes.iter().all(|node| node.gossip_addr != Some(*addr)));
        let unknown: Vec<_> = unknown.filter_map(unknown_node).collect();
        nodes.extend(unknown);
        let active = nodes.iter().filter(|node| node.status == Status::Active && node.gossip_addr.is_some());
        let active: Vec<_> = active.map(|node| node.identity.clone()).collect();
        nodes.retain(|node| match node.status {
            Status::Active => node.gossip_addr.is_some(),
            // Unless it has returned at another address.
            _ => active.iter().all(|other| other.id != node.identity.id),
        });
        // Queries by ID reach only one of two nodes that share it, so the younger counts as missing.
        for node in &mut nodes {
            if active.iter().any(|other| other.id == node.identity.id && other.epoch < node.identity.epoch)
                && let Some(unknown) = node.gossip_addr.and_then(unknown_node)
            {
                *node = unknown;
            }
        }
        nodes
    }

    /// Like [`Table::nodes`], but the missing nodes are those of [`Table::other_members`].
    pub(crate) fn expected_nodes(&self) -> Vec<NodeView> {
        let mut nodes = self.nodes();
        let others = self.other_members();
        nodes.retain(|node| {
            node.status != Status::Unreachable
                || others.iter().any(|other| other.gossip_addr == node.gossip_addr)
        });
        for unknown in others.into_iter().filter(|node| node.identity.epoch == UNKNOWN_EPOCH) {
            nodes.retain(|node| node.gossip_addr != unknown.gossip_addr);
            nodes.push(unknown);
        }
        nodes
    }

    pub(super) fn set_duplicates(&self, addresses: Vec<SocketAddr>) {
        *self.duplicates.write() = addresses;
    }

    pub(super) fn set_unjoined(&self, addresses: Vec<SocketAddr>) {
        *self.unjoined.write() = addresses;
    }

    /// The ID, status and number of table entries of every known node, this one included.
    pub(crate) fn table_sizes(&self) -> Vec<(NodeId, Status, usize)> {
        self.read(State::table_sizes)
    }

    /// A counter that increases whenever other nodes, their endpoints or their links change.
    pub(crate) fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// The endpoints that went online or offline since the last call. The first call starts the recording.
    pub(crate) fn take_transitions(&self) -> Vec<Transition> {
        self.replicator.write().take_transitions()
    }

    /// Whether a table from another live node has arrived or is expected.
    pub(super) fn first_table(&self) -> FirstTable {
        self.read(State::first_table)
    }

    pub(super) fn has_all_tables(&self) -> bool {
        self.read(State::has_all_tables)
    }

    /// Whether a node with this ID is known.
    pub(crate) fn knows(&self, id: &NodeId) -> bool {
        self.read(|state| state.knows(id))
    }

    /// Whether there is capacity for a member at `addr`.
    pub(super) fn has_room(&self, addr: SocketAddr) -> bool {
        self.read(|state| state.has_room(addr))
    }

    /// Addresses of the active nodes that memberlist considers alive.
    pub(super) fn healthy_members(&self) -> Vec<SocketAddr> {
        self.replicator.read().healthy_members()
    }

    /// Addresses of the remaining known nodes.
    pub(super) fn members_to_rejoin(&self) -> Vec<SocketAddr> {
        self.replicator.read().members_to_rejoin()
    }

    /// Whether the node at `addr` is alive, according to memberlist or a healthy link.
    pub(super) fn may_be_alive(&self, addr: SocketAddr) -> bool {
        self.replicator.read().may_be_alive(addr)
    }

    /// Sets this node's advertised gossip address.
    pub(super) fn set_own_addr(&self, addr: SocketAddr) {
        self.write(|replicator, _| replicator.set_own_addr(addr));
    }

    /// Applies a membership event.
    pub(super) fn handle_event(&self, event: Event) {
        self.write(|replicator, now| replicator.handle_event(event, now));
    }

    /// Applies a message. Messages from non-members are dropped without taking the write lock.
    pub(super) fn handle_message(&self, from: SocketAddr, message: Message) -> Result<(), IgnoreReason> {
        if !self.may_be_alive(from) {
            return Err(IgnoreReason::NoMember);
        }
        self.write(|replicator, now| replicator.handle_message(from, message, now))
    }

    /// Applies a goodbye that arrived over a link.
    pub(crate) fn handle_goodbye(&self, id: &NodeId, epoch: u64) {
        self.write(|replicator, now| replicator.handle_goodbye(id, epoch, now));
    }

    /// Processes expired timers.
    pub(super) fn handle_timeout(&self) {
        self.write(|replicator, now| replicator.handle_timeout(now));
    }

    /// Records that a pull from a member has completed.
    pub(super) fn pulled(&self, from: SocketAddr, epoch: u64) {
        self.write(|replicator, _| replicator.pulled(from, epoch));
    }

    /// The updates to this node's table since version `have` of `epoch`.
    pub(super) fn updates_since(&self, epoch: u64, have: u64) -> Vec<Message> {
        self.replicator.read().changes_since(epoch, have)
    }

    /// The goodbye message and its recipients.
    pub(super) fn bye(&self) -> (Arc<Message>, Vec<SocketAddr>) {
        self.replicator.write().bye()
    }

    /// The next action for the driver.
    pub(super) fn next_action(&self) -> Option<Action> {
        self.replicator.write().next_action()
    }

    /// The next timer deadline.
    pub(super) fn due(&self) -> Instant {
        self.start + self.replicator.read().timeout()
    }

    /// Waits for a new action or an earlier deadline. Cancel safe.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    fn read<T>(&self, query: impl FnOnce(&State) -> T) -> T {
        query(self.replicator.read().state())
    }

    fn write<T>(&self, edit: impl FnOnce(&mut Replicator, Time) -> T) -> T {
        let mut replicator = self.replicator.write();
        let before = (replicator.changes(), replicator.timeout());
        // Read the clock under the lock, so that the replicator's time is monotonic.
        let done = edit(&mut replicator, self.start.elapsed());
        let changes = replicator.changes();
        let timeout = replicator.timeout();
        let wake = timeout < before.1 || replicator.has_actions();
        drop(replicator);
        if wake {
            self.wake.notify_one();
        }
        if changes != before.0 {
            self.changes.send_replace(changes);
        }
        done
    }
}

/// The known nodes without their tables. One that has crashed and returned at another address is unreachable at the old
/// one as soon as its links are gone, which is before gossip notices.
fn members(state: &State) -> Vec<NodeView> {
    let mut nodes = state.nodes_without_endpoints();
    let active = state.active_remotes();
    for old in &active {
        if active.iter().any(|new| new.id == old.id && new.epoch > old.epoch)
            && !state.is_linked(old)
            && let Some(node) = nodes.iter_mut().find(|node| node.gossip_addr == Some(old.gossip_addr))
        {
            node.status = Status::Unreachable;
        }
    }
    nodes
}

/// Stands for a node of which only the address is known. It is named after that, and counts as the youngest.
fn unknown_node(addr: SocketAddr) -> Option<NodeView> {
    let id = format!("{}:{}", addr.ip(), addr.port()).replace(':', "_").parse().ok()?;
    let [proxy_addr, admin_addr, peer_addr] = <[String; 3]>::default();
    Some(NodeView {
        identity: Identity { id, epoch: UNKNOWN_EPOCH, proxy_addr, admin_addr, peer_addr },
        gossip_addr: Some(addr),
        status: Status::Unreachable,
        version: 0,
        endpoints: Default::default(),
        links: Default::default(),
    })
}
