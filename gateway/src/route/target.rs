//! Request targets: an agent's tunnel, or the link to another node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::time::Duration;

use arc_swap::ArcSwap;
use piko_policy::share::{Shares, Tenant, has_room};
use piko_tunnel::ByteCounters;
use piko_tunnel::limits::MAX_REQUESTS;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::session::bulk_lanes::{BulkLane, BulkLanes};
use piko_tunnel::session::node::Opener;
use piko_wire::NodeId;
use serde::Serialize;

use crate::route::transport::{RequestSender, StreamError, Transport};
use crate::runtime::workers;

/// The remote end of a target.
#[derive(Debug, Clone)]
pub(crate) enum Kind {
    /// An agent connected to this node.
    Agent {
        /// The remote address of its connection, which may be a load balancer's.
        addr: SocketAddr,
        /// The ID from its handshake. It is not verified.
        agent_id: String,
        /// The hash of the ID: see [`agent_key`].
        key: u32,
        /// The version that it reported.
        version: Option<String>,
    },
    /// Another node, over the link to it.
    Node {
        /// The node's ID in the cluster.
        id: NodeId,
    },
}

/// Returns the FNV-1a hash of an agent ID, which is the same on all nodes. A collision only makes two agents share one
/// agent's weight. The key is never 0, which means no agent.
pub(crate) fn agent_key(id: &str) -> u32 {
    let key = id.bytes().fold(0x811c_9dc5, |key, byte| (key ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    u32::max(key, 1)
}

impl Kind {
    /// Returns the agent's key, or `None` for a node.
    pub(crate) fn agent_key(&self) -> Option<u32> {
        match self {
            Kind::Agent { key, .. } => Some(*key),
            Kind::Node { .. } => None,
        }
    }

    /// Returns whether an informational response means that a relaying node is still delivering the request body.
    pub(crate) fn reports_progress(&self, head: &http::Response<()>) -> bool {
        matches!(self, Kind::Node { .. }) && head.status() == http::StatusCode::CONTINUE
    }

    /// Returns the ID of the agent or node, for logs.
    pub(crate) fn name(&self) -> &str {
        match self {
            Kind::Agent { agent_id, .. } => agent_id,
            Kind::Node { id } => id.as_str(),
        }
    }
}

/// The ID of a tunnel or link. A node never reuses one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub(crate) struct TargetId(u64);

impl std::fmt::Display for TargetId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl From<TargetId> for u64 {
    fn from(id: TargetId) -> u64 {
        id.0
    }
}

impl std::str::FromStr for TargetId {
    type Err = std::num::ParseIntError;

    /// Parses the number shown in status output.
    fn from_str(number: &str) -> Result<TargetId, Self::Err> {
        number.parse().map(TargetId)
    }
}

impl TargetId {
    /// Returns an ID for tests that need no target.
    #[cfg(test)]
    pub(crate) const fn test(number: u64) -> TargetId {
        TargetId(number)
    }
}

/// A live tunnel or peer link, including all of its lanes.
pub(crate) struct Target {
    id: TargetId,
    kind: Kind,
    /// The initial connection, which lives as long as the target, and the worker that drives it.
    primary: Transport,
    primary_worker: Option<usize>,
    /// Additional lanes, indexed by worker. A request on its own worker's lane wakes no other thread and shares no lock
    /// with one.
    lanes: ArcSwap<Vec<Option<Transport>>>,
    /// The lanes that large transfers move to, so that they do not delay other requests.
    pub(crate) bulk: BulkLanes,
    inflight: AtomicUsize,
    max_inflight: u32,
    /// The tenants' shares of the request limit. Only a link has them, since a tunnel has one tenant.
    pub(super) shares: Option<Shares>,
    /// The number of listeners that were ever registered on the target.
    pub(super) registrations: AtomicU32,
    /// Whether the target is a link to a far node: see [`super::distance`].
    pub(super) is_far: AtomicBool,
}

/// The source of new targets and of their IDs, which exclusions refer to.
pub(crate) struct Targets {
    next: AtomicU64,
    per_tunnel: u32,
}

impl Targets {
    /// Creates a source whose agent tunnels each carry at most `per_tunnel` requests at a time.
    pub(crate) fn new(per_tunnel: u32) -> Targets {
        Targets { next: AtomicU64::new(0), per_tunnel }
    }

    /// Creates a target with a new ID.
    pub(crate) fn add(&self, kind: Kind, transport: impl Into<Transport>) -> Arc<Target> {
        let id = TargetId(self.next.fetch_add(1, Relaxed) + 1);
        let lanes = ArcSwap::default();
        let primary_worker = workers::current();
        let max_inflight = match kind {
            Kind::Agent { .. } => self.per_tunnel,
            // A link carries requests for all of the node's agents, and that node enforces the per-tunnel limit.
            Kind::Node { .. } => MAX_REQUESTS,
        };
        Arc::new(Target {
            id,
            shares: matches!(kind, Kind::Node { .. }).then(Shares::default),
            kind,
            primary: transport.into(),
            primary_worker,
            lanes,
            bulk: BulkLanes::default(),
            inflight: AtomicUsize::new(0),
            max_inflight,
            registrations: AtomicU32::new(0),
            is_far: AtomicBool::new(false),
        })
    }
}

impl Target {
    pub(crate) fn id(&self) -> TargetId {
        self.id
    }

    /// Returns the agent or node at the remote end.
    pub(crate) fn kind(&self) -> &Kind {
        &self.kind
    }

    /// Returns the calling worker's lane if it has one, else the primary lane.
    fn lane(&self) -> Lane {
        let worker_lane = workers::current().and_then(|worker| self.lanes.load().get(worker)?.clone());
        match worker_lane.filter(|lane| lane.line().accepts()) {
            Some(transport) => Lane { transport, is_primary: false },
            None => Lane { transport: self.primary.clone(), is_primary: true },
        }
    }

    /// Returns a lane and a sender for one stream on it. Falls back to the primary lane if the worker's lane has closed
    /// but is still registered. Otherwise a draining agent could use up all of a request's attempts.
    pub(crate) async fn open(&self) -> (Lane, Result<RequestSender, StreamError>) {
        let worker_lane = self.lane();
        let sender = worker_lane.transport.ready().await;
        if worker_lane.is_primary || sender.is_ok() {
            return (worker_lane, sender);
        }
        let sender = self.primary.ready().await;
        (Lane { transport: self.primary.clone(), is_primary: true }, sender)
    }

    pub(crate) fn has_lane(&self, worker: usize) -> bool {
        self.primary_worker == Some(worker) || self.lanes.load().get(worker).is_some_and(Option::is_some)
    }

    /// Registers a worker's lane until the guard is dropped. Returns `None` if the worker already has one.
    pub(crate) fn add_lane(
        self: &Arc<Self>,
        worker: usize,
        transport: impl Into<Transport>,
    ) -> Option<LaneGuard> {
        if self.has_lane(worker) {
            return None;
        }
        // Only the worker's own thread adds its lane, so the check above cannot race.
        let transport = transport.into();
        self.set_lane(worker, Some(transport.clone()));
        Some(LaneGuard { target: self.clone(), transport, kind: LaneKind::Worker(worker) })
    }

    /// Registers a lane for transfers until the guard is dropped. Returns `None` if there are enough.
    pub(crate) fn add_bulk_lane(self: &Arc<Self>, opener: Opener) -> Option<LaneGuard> {
        let kind = LaneKind::Bulk(self.bulk.add(opener.clone())?);
        Some(LaneGuard { target: self.clone(), transport: opener.into(), kind })
    }

    /// Moves transfers off the primary lane whenever they congest it.
    pub(crate) fn relieve(&self) -> impl Future<Output = std::convert::Infallible> {
        self.bulk.relieve(self.primary.opener())
    }

    fn set_lane(&self, worker: usize, transport: Option<Transport>) {
        self.lanes.rcu(|lanes| {
            let mut lanes = Vec::clone(lanes);
            if lanes.len() <= worker {
                lanes.resize(worker + 1, None);
            }
            lanes[worker] = transport.clone();
            lanes
        });
    }

    /// Returns the number of requests in flight, including idle byte streams.
    pub(crate) fn inflight(&self) -> usize {
        self.inflight.load(SeqCst)
    }

    /// Returns whether the target is at its request limit. Concurrent requests may overshoot it slightly, which h2 has
    /// headroom for.
    pub(crate) fn is_full(&self) -> bool {
        self.inflight() >= self.max_inflight as usize
    }

    /// Returns whether a tenant's share of the request limit has room for one more.
    pub(super) fn has_share(&self, tenant: Option<&Tenant>) -> bool {
        let Some(tenant) = tenant else { return true };
        let Some(shares) = &self.shares else { return true };
        has_room(shares.of(tenant), self.inflight(), self.max_inflight as usize)
    }

    /// Returns whether the target accepts new requests, capacity aside.
    pub(crate) fn accepts(&self) -> bool {
        self.line().accepts()
    }

    /// Returns the state of the primary lane.
    pub(crate) fn line(&self) -> &Line {
        self.primary.line()
    }

    /// Waits until no request is in flight.
    pub(crate) async fn idle(&self) {
        while self.inflight() > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns whether the lane that the calling worker would use is suspect.
    pub(crate) fn is_suspect(&self) -> bool {
        let lanes = self.lanes.load();
        let worker_lane = workers::current().and_then(|worker| lanes.get(worker)?.as_ref());
        worker_lane.filter(|lane| lane.line().accepts()).unwrap_or(&self.primary).is_suspect()
    }

    /// Returns whether this is a link to another region.
    pub(super) fn is_far(&self) -> bool {
        self.is_far.load(Relaxed)
    }

    /// Returns the round-trip time of the last PING, or `None` before the first one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.primary.round_trip()
    }

    /// Returns the counters of the bytes transferred on all lanes. All agent tunnels share one set.
    pub(crate) fn byte_counters(&self) -> &Arc<ByteCounters> {
        self.primary.byte_counters()
    }

    /// Counts a request as in flight until [`Target::leave`].
    pub(crate) fn enter(&self) {
        self.inflight.fetch_add(1, Relaxed);
    }

    pub(crate) fn leave(&self) {
        let was_last = self.inflight.fetch_sub(1, SeqCst) == 1;
        if was_last && self.line().is_suspended() {
            // A suspended tunnel may have waited only for this request.
            self.line().notify();
        }
    }
}

/// One connection to a target.
pub(crate) struct Lane {
    pub transport: Transport,
    /// The primary lane lives as long as the target, so it may still work when another lane fails.
    pub is_primary: bool,
}

/// The registration of an additional lane. Dropping it unregisters the lane.
pub(crate) struct LaneGuard {
    pub(super) target: Arc<Target>,
    pub(super) transport: Transport,
    pub(super) kind: LaneKind,
}

pub(super) enum LaneKind {
    /// A lane for the requests of the worker with this index.
    Worker(usize),
    /// A lane for large transfers.
    Bulk(BulkLane),
}

impl LaneGuard {
    /// Moves transfers off this lane whenever another would serve them better.
    pub(super) async fn balance_transfers(&self) -> std::convert::Infallible {
        let Target { bulk, primary, .. } = &*self.target;
        match &self.kind {
            LaneKind::Worker(_) => bulk.relieve(self.transport.opener()).await,
            LaneKind::Bulk(lane) => bulk.split_when_saturated(lane, primary.opener()).await,
        }
    }
}

impl Drop for LaneGuard {
    fn drop(&mut self) {
        match &self.kind {
            LaneKind::Worker(worker) => self.target.set_lane(*worker, None),
            LaneKind::Bulk(lane) => self.target.bulk.remove(lane),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
pub(crate) mod tests {
    use std::num::NonZero;

    use piko_tunnel::session::agent::AgentSession;
    use piko_tunnel::session::node;
    use piko_tunnel::session::node::{Driver, Opener};
    use piko_tunnel::{Settings, TunnelConfig};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::runtime::workers::Workers;

    /// Opens a tunnel that closes when the driver is dropped.
    pub(crate) async fn tunnel() -> (Opener, Driver<DuplexStream>) {
        let (near, far) = tokio::io::duplex(64 << 10);
        let settings = Settings {
            stream_window: 1 << 20,
            connection_window: 4 << 20,
            stall_timeout: None,
            ping_interval: std::time::Duration::from_secs(10),
            ping_timeout: std::time::Duration::from_secs(10),
            ..Settings::from(&TunnelConfig::default())
        };
        let agent = async {
            let (mut session, _control) = AgentSession::handshake(far, &settings).await.unwrap();
            while session.accept().await.is_some() {}
        };
        tokio::select! {
            node = node::handshake(near, &settings) => {
                let (opener, driver, _control) = node.unwrap();
                (opener, driver)
            }
            () = agent => panic!("the agent hung up"),
        }
    }

    async fn opener() -> Opener {
        tunnel().await.0
    }

    /// A draining agent may close its lanes before the workers notice. Retries must not keep using the closed lane.
    #[tokio::test]
    async fn closed_lane_falls_back_to_the_primary() {
        let workers = Workers::start(NonZero::new(1).unwrap()).unwrap();
        let (primary, _primary_driver) = tunnel().await;
        let (lane, lane_driver) = tunnel().await;
        let target = Targets::new(2).add(Kind::Node { id: "far".parse().unwrap() }, primary);
        let open = async || {
            let target = target.clone();
            let opened = workers.next().spawn(async move { target.open().await });
            let (lane, sender) = opened.await.unwrap();
            (lane.is_primary, sender.is_ok())
        };
        let added = target.clone();
        let _guard = workers.next().spawn(async move { added.add_lane(0, lane) }).await.unwrap().unwrap();
        assert_eq!(open().await, (false, true));
        drop(lane_driver);
        assert_eq!(open().await, (true, true));
    }

    #[tokio::test]
    async fn a_tenant_leaves_room_on_a_link() {
        let link = Targets::new(2).add(Kind::Node { id: "far".parse().unwrap() }, opener().await);
        let [busy, quiet]: [Tenant; 2] = ["busy", "quiet"].map(|id| id.parse().ok());
        let mut held = Vec::new();
        while link.has_share(Some(&busy)) {
            held.push(
                crate::route::InFlight::remote(link.clone(), Arc::default(), None).charged_to(Some(&busy)),
            );
        }
        assert!(held.len() == 8000 && link.has_share(Some(&quiet)));
        held.pop();
        assert!(link.has_share(Some(&busy)));
    }

    #[tokio::test]
    async fn tunnel_and_link_are_full_at_their_limits() {
        let targets = Targets::new(2);
        let agent =
            Kind::Agent { addr: ([127, 0, 0, 1], 1).into(), agent_id: "a".into(), key: 1, version: None };
        let agent = targets.add(agent, opener().await);
        let link = targets.add(Kind::Node { id: "far".parse().unwrap() }, opener().await);
        assert!(!agent.is_full());
        for target in [&agent, &agent, &link, &link] {
            target.enter();
        }
        assert!(agent.is_full() && !link.is_full());
        agent.leave();
        assert!(!agent.is_full(), "a slot is free again");
        for _ in 2..MAX_REQUESTS {
            link.enter();
        }
        assert!(link.is_full());
    }
}
