//! Membership and failure detection with memberlist.
//!
//! This module works around several hazards in memberlist 0.8.5. Delegates run under its locks, so they only push to
//! channels or read the table. Its calls may panic, so each runs in its own task. Reaping leaves stale indices that
//! panic later, so members are never reaped, and IDs are addresses so that they do not accumulate. All its traffic goes
//! through [`super::transport`].

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use memberlist::delegate::{
    AliveDelegate, CompositeDelegate, EventDelegate, MergeDelegate, NodeDelegate, VoidDelegate,
};
use memberlist::proto::{MaybeResolvedAddress, Meta, NodeState};
use memberlist::{Memberlist, Options as MemberOptions};
use piko_cluster::encoding::{decode_identity, encode_identity};
use piko_cluster::{Event, Message};
use smol_str::SmolStr;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tracing::debug;

use super::options::Options;
use super::port::{Port, PortOptions};
use super::table::Table;
use super::transport::{self, Transport};
use super::trust::LocalUser;
use crate::metrics::GossipMetrics;

type Void = VoidDelegate<SmolStr, SocketAddr>;
type Delegate = CompositeDelegate<SmolStr, SocketAddr, MemberFilter, Void, Events, OwnRecord, Node, Void>;

const YEARS: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How many times the goodbye is sent, to tolerate packet loss.
const BYES: usize = 3;

/// A running memberlist, and the port it uses.
pub(super) struct Gossip {
    members: Memberlist<Transport, Delegate>,
    port: Arc<Port>,
    runtime: Handle,
    table: Arc<Table>,
    has_duplicate: Arc<AtomicBool>,
}

struct Node(Arc<Table>);

/// Decides which nodes memberlist may accept as members.
struct MemberFilter {
    own: SocketAddr,
    table: Arc<Table>,
}

/// The reason a node is rejected as a member.
#[derive(Debug, thiserror::Error)]
enum MemberRejected {
    #[error("not a compatible piko node")]
    Incompatible,
    #[error("cluster.max_nodes reached")]
    TooManyNodes,
}

struct Events(mpsc::UnboundedSender<Event>);

/// Reports what a joined node has on record for this node's address: an earlier epoch, or a duplicate.
struct OwnRecord {
    own: SocketAddr,
    events: mpsc::UnboundedSender<Event>,
    table: Arc<Table>,
    /// See [`Gossip::take_duplicate_address`].
    has_duplicate: Arc<AtomicBool>,
}

impl NodeDelegate for Node {
    async fn node_meta(&self, _limit: usize) -> Meta {
        // Encoding succeeded at startup, and only the epoch can have changed since.
        meta(&self.0).unwrap_or_else(|_| Meta::empty())
    }
}

impl AliveDelegate for MemberFilter {
    type Id = SmolStr;
    type Address = SocketAddr;
    type Error = MemberRejected;

    async fn notify_alive(&self, node: Arc<NodeState<SmolStr, SocketAddr>>) -> Result<(), MemberRejected> {
        let addr = *node.address();
        let id_matches = node.id().parse() == Ok(addr);
        if !id_matches || decode_identity(node.meta().as_bytes()).is_none() {
            return Err(MemberRejected::Incompatible);
        }
        if addr == self.own || self.table.has_room(addr) { Ok(()) } else { Err(MemberRejected::TooManyNodes) }
    }
}

impl MergeDelegate for OwnRecord {
    type Id = SmolStr;
    type Address = SocketAddr;
    type Error = Infallible;

    /// Called only for authenticated connections. `peers` includes dead members.
    async fn notify_merge(&self, peers: Arc<[NodeState<SmolStr, SocketAddr>]>) -> Result<(), Infallible> {
        let own = peers.iter().find(|node| *node.address() == self.own);
        if let Some(identity) = own.and_then(|node| decode_identity(node.meta().as_bytes())) {
            // Every node lists itself.
            if peers.len() == 1 && identity != self.table.identity() {
                self.has_duplicate.store(true, Relaxed);
            }
            let _ = self.events.send(Event::PreviousEpoch(identity.epoch));
        }
        Ok(())
    }
}

impl EventDelegate for Events {
    type Id = SmolStr;
    type Address = SocketAddr;

    async fn notify_join(&self, node: Arc<NodeState<SmolStr, SocketAddr>>) {
        self.up(&node);
    }

    async fn notify_update(&self, node: Arc<NodeState<SmolStr, SocketAddr>>) {
        self.up(&node);
    }

    async fn notify_leave(&self, node: Arc<NodeState<SmolStr, SocketAddr>>) {
        let _ = self.0.send(Event::Down(*node.address()));
    }
}

impl Events {
    fn up(&self, node: &NodeState<SmolStr, SocketAddr>) {
        if let Some(identity) = decode_identity(node.meta().as_bytes()) {
            let _ = self.0.send(Event::Up(*node.address(), identity));
        }
    }
}

/// Encodes this node's identity as memberlist metadata.
fn meta(table: &Table) -> Result<Meta, String> {
    let meta = encode_identity(&table.identity()).map_err(|e| e.to_string())?;
    Meta::try_from(meta.as_slice()).map_err(|e| e.to_string())
}

fn options(options: &Options) -> MemberOptions {
    MemberOptions::lan()
        .with_gossip_interval(options.gossip_interval)
        // lan() has these two swapped.
        .with_probe_interval(Duration::from_secs(1))
        .with_probe_timeout(Duration::from_millis(400))
        // The TCP ping would block the one probe loop on a black hole.
        .with_disable_reliable_pings(true)
        // A small cluster would otherwise wait for confirmations that can never arrive.
        .with_suspicion_max_timeout_mult(2)
        .with_timeout(Duration::from_secs(5))
        .with_push_pull_interval(Duration::from_secs(10))
        .with_gossip_to_the_dead_time(YEARS)
        .with_dead_node_reclaim_time(Duration::from_secs(1))
}

impl Gossip {
    pub(super) async fn start(
        runtime: Handle,
        o: &Options,
        table: Arc<Table>,
        metrics: GossipMetrics,
    ) -> Result<(Gossip, mpsc::UnboundedReceiver<Event>), String> {
        meta(&table)?;
        let (members_tx, members) = mpsc::unbounded_channel();
        let bind = o.bind;
        let advertise = o.advertise;
        let max_packet = o.max_packet_size;
        let key = o.key.clone();
        let own_table = table.clone();
        let insecure = o.insecure;
        // Open the port on the gossip runtime, so that its tasks run there.
        let opening = runtime.spawn(async move {
            let key = key.as_ref();
            let o = PortOptions {
                bind,
                advertise,
                key,
                insecure,
                max_packet,
                metrics,
                queues: transport::queues(),
            };
            Port::open(o, own_table).await
        });
        let port = opening.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        table.set_own_addr(port.advertised);
        port.link_auth.set_joining(!o.join.is_empty());
        let has_duplicate = Arc::<AtomicBool>::default();
        let delegate = CompositeDelegate::<SmolStr, SocketAddr>::new()
            .with_alive_delegate(MemberFilter { own: port.advertised, table: table.clone() })
            .with_node_delegate(Node(table.clone()))
            .with_merge_delegate(OwnRecord {
                own: port.advertised,
                events: members_tx.clone(),
                table: table.clone(),
                has_duplicate: has_duplicate.clone(),
            })
            .with_event_delegate(Events(members_tx));
        let transport = port.clone();
        let options = options(o);
        let starting =
            runtime.spawn(async move { Memberlist::with_delegate(delegate, transport, options).await });
        let memberlist = starting.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        Ok((Gossip { members: memberlist, port, runtime, table, has_duplicate }, members))
    }

    /// This node's advertised gossip address.
    pub(super) fn addr(&self) -> SocketAddr {
        self.port.advertised
    }

    pub(super) fn local_user(&self) -> Option<Arc<LocalUser>> {
        self.port.local_user.clone()
    }

    /// Joins a node. `Ok` does not mean that it accepted this one; only the membership event does.
    pub(super) async fn join(&self, addr: SocketAddr) -> Result<(), String> {
        let members = self.members.clone();
        self.guarded(async move { members.join(MaybeResolvedAddress::resolved(addr)).await.map(drop) }).await
    }

    /// The number of other live members. Unlike the table, it includes those of a join that has just returned.
    pub(super) async fn other_members(&self) -> usize {
        self.members.num_online_members().await.saturating_sub(1)
    }

    /// The other members that have this node's ID. They include an earlier process, until its crash is detected.
    pub(super) async fn members_with_own_id(&self) -> Vec<SocketAddr> {
        let own = self.table.local_id();
        let members = self.members.online_members().await;
        let same = members.iter().filter(|node| {
            decode_identity(node.meta().as_bytes()).is_some_and(|identity| identity.id == own)
        });
        same.map(|node| *node.address()).filter(|addr| *addr != self.addr()).collect()
    }

    /// Whether a join since the last call has met another node that advertises this one's address.
    pub(super) fn take_duplicate_address(&self) -> bool {
        self.has_duplicate.swap(false, Relaxed)
    }

    /// Whether this node's advertised address leads to another node.
    pub(super) async fn is_address_taken(&self) -> bool {
        self.port.is_address_taken().await
    }

    /// A running node that has rejected this one's secret since the last call.
    pub(super) fn take_rejection(&self) -> Option<SocketAddr> {
        self.port.rejected_by.lock().take()
    }

    /// Makes this node count as running for the nodes that it rejects.
    pub(super) fn finish_join(&self) {
        self.port.link_auth.set_joining(false);
    }

    /// Announces this node's new epoch.
    pub(super) async fn announce_epoch(&self) {
        self.port.renew_sealer();
        let members = self.members.clone();
        // A zero timeout does not wait for the broadcast.
        if let Err(error) = self.guarded(async move { members.update_node(Duration::ZERO).await }).await {
            debug!(error, "failed to announce the new epoch");
        }
    }

    /// Sends a message in one UDP packet, which may be lost.
    pub(super) async fn send_message(&self, to: SocketAddr, message: &Message) {
        self.port.send_message(to, message).await;
    }

    /// Pulls a member's newer updates. Returns whether the response was complete.
    pub(super) async fn pull(&self, from: SocketAddr, epoch: u64, have: u64) -> bool {
        match self.port.pull(from, epoch, have).await {
            Ok(complete) => complete,
            Err(error) => {
                debug!(peer.addr = %from, %error, "failed to pull missed table updates");
                false
            }
        }
    }

    /// Sends a goodbye to every member, then leaves memberlist.
    pub(super) async fn leave(&self) {
        let (bye, members) = self.table.bye();
        for _ in 0..BYES {
            for addr in &members {
                self.send_message(*addr, &bye).await;
            }
            // Spaced out, so that one burst of loss does not drop them all.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let members = self.members.clone();
        let left = self.guarded(async move { members.leave(Duration::from_secs(2)).await.map(drop) }).await;
        if let Err(error) = left {
            debug!(error, "failed to leave");
        }
    }

    pub(super) async fn shutdown(&self) {
        let members = self.members.clone();
        let _ = self.guarded(async move { members.shutdown().await }).await;
        self.port.close().await;
    }

    /// Runs a memberlist call in its own task on the gossip runtime, turning a panic into an error.
    async fn guarded<T, E>(
        &self,
        call: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        E: std::fmt::Display + Send + 'static,
    {
        match self.runtime.spawn(call).await {
            Ok(done) => done.map_err(|e| e.to_string()),
            Err(e) => Err(format!("gossip task failed: {e}")),
        }
    }
}
