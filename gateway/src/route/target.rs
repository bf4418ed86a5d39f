//! Something a request can be sent to: an agent's tunnel, or the link to another node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use piko_tunnel::ByteCounters;
use piko_tunnel::limits::MAX_REQUESTS;
use piko_wire::NodeId;
use serde::Serialize;

use crate::transport::{RequestSender, StreamError, Transport};
use crate::workers;

/// The other end of a target: an agent or a node.
#[derive(Debug, Clone)]
pub(crate) enum Kind {
    /// An agent connected to this node.
    Agent {
        /// The address its connection comes from, a balancer's if there is one.
        addr: SocketAddr,
        /// The id it gave in its handshake, which nobody checks.
        agent_id: String,
        /// The same in short, see [`agent_key`].
        key: u32,
        /// The version that it says it is of.
        version: Option<String>,
    },
    /// Another node, over the link to it.
    Node {
        /// The id by which the cluster knows it.
        id: NodeId,
    },
}

/// An agent's id in short, the same on all nodes (FNV-1a). Two agents with the same key would share one's weight,
/// and nothing else. Never 0, which is nobody's.
pub(crate) fn agent_key(id: &str) -> u32 {
    let key = id.bytes().fold(0x811c_9dc5, |key, byte| (key ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    u32::max(key, 1)
}

impl Kind {
    /// The agent's key. `None` for a node.
    pub(crate) fn agent_key(&self) -> Option<u32> {
        match self {
            Kind::Agent { key, .. } => Some(*key),
            Kind::Node { .. } => None,
        }
    }

    /// The id of the agent or node, for logs.
    pub(crate) fn name(&self) -> &str {
        match self {
            Kind::Agent { agent_id, .. } => agent_id,
            Kind::Node { id } => id.as_str(),
        }
    }
}

/// The number of a live tunnel or link: a node uses each once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub(crate) struct TargetId(u64);

impl std::fmt::Display for TargetId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl std::str::FromStr for TargetId {
    type Err = std::num::ParseIntError;

    /// As status shows it.
    fn from_str(number: &str) -> Result<TargetId, Self::Err> {
        number.parse().map(TargetId)
    }
}

impl TargetId {
    /// One for a test that has no target.
    #[cfg(test)]
    pub(crate) const fn test(number: u64) -> TargetId {
        TargetId(number)
    }
}

/// A live agent or peer link: one upstream, however many lanes it has.
pub(crate) struct Target {
    id: TargetId,
    kind: Kind,
    /// The tunnel it began with, which ends with the target, and the worker that has it.
    primary: Transport,
    primary_worker: Option<usize>,
    /// By worker: the lanes that came after it. A request that takes its own worker's wakes no other thread
    /// and shares no lock with one.
    lanes: ArcSwap<Vec<Option<Transport>>>,
    inflight: AtomicUsize,
    /// The most requests that it may have in flight.
    max_inflight: u32,
    leaving: AtomicBool,
}

/// Numbers the targets of one node, so that a request can say which of them it has tried.
pub(crate) struct Targets {
    next: AtomicU64,
    per_tunnel: u32,
}

impl Targets {
    /// `per_tunnel`: the most requests that one agent's tunnel may have in flight.
    pub(crate) fn new(per_tunnel: u32) -> Targets {
        Targets { next: AtomicU64::new(0), per_tunnel }
    }

    /// A live tunnel or link, with a number of its own.
    pub(crate) fn add(&self, kind: Kind, transport: impl Into<Transport>) -> Arc<Target> {
        let id = TargetId(self.next.fetch_add(1, Relaxed) + 1);
        let (inflight, leaving) = (AtomicUsize::new(0), AtomicBool::new(false));
        let (lanes, primary_worker) = (ArcSwap::default(), workers::current());
        let max_inflight = match kind {
            Kind::Agent { .. } => self.per_tunnel,
            // It carries what is for all agents there: what each may have, its own node knows.
            Kind::Node { .. } => MAX_REQUESTS,
        };
        Arc::new(Target { id, kind, primary: transport.into(), primary_worker, lanes, inflight, max_inflight, leaving })
    }
}

impl Target {
    /// Tells this target from every other that the node has or had.
    pub(crate) fn id(&self) -> TargetId {
        self.id
    }

    /// The agent or node at the other end.
    pub(crate) fn kind(&self) -> &Kind {
        &self.kind
    }

    /// Opens streams on it: by the calling worker's own lane, where it has one.
    fn lane(&self) -> Lane {
        let worker_lane = workers::current().and_then(|worker| self.lanes.load().get(worker)?.clone());
        match worker_lane {
            Some(transport) => Lane { transport, is_primary: false },
            None => Lane { transport: self.primary.clone(), is_primary: true },
        }
    }

    /// A sender for one stream, and the lane it is of. Where the worker's own has ended, and the worker has not seen that
    /// yet, the tunnel that the target began with takes its place: an agent that leaves would use up a request's tries.
    pub(crate) async fn open(&self) -> (Lane, Result<RequestSender, StreamError>) {
        let worker_lane = self.lane();
        let sender = worker_lane.transport.ready().await;
        if worker_lane.is_primary || sender.is_ok() {
            return (worker_lane, sender);
        }
        let sender = self.primary.ready().await;
        (Lane { transport: self.primary.clone(), is_primary: true }, sender)
    }

    /// Does that worker have a lane?
    pub(crate) fn has_lane(&self, worker: usize) -> bool {
        self.primary_worker == Some(worker) || self.lanes.load().get(worker).is_some_and(Option::is_some)
    }

    /// Gives a worker its lane until the guard drops. Returns `None` if it has one.
    pub(crate) fn add_lane(
        self: &Arc<Self>,
        worker: usize,
        transport: impl Into<Transport>,
    ) -> Option<LaneGuard> {
        if self.has_lane(worker) {
            return None;
        }
        // Only the worker's own thread adds its lane, so nothing comes between these lines.
        self.set_lane(worker, Some(transport.into()));
        Some(LaneGuard { target: self.clone(), worker })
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

    /// Requests in flight, byte streams that rest included.
    pub(crate) fn inflight(&self) -> usize {
        self.inflight.load(Relaxed)
    }

    /// Has it as many requests in flight as it may? Those that come at the same moment may all take the last place: h2 has
    /// room for them.
    pub(crate) fn is_full(&self) -> bool {
        self.inflight() >= self.max_inflight as usize
    }

    /// May new requests go there, if it is not full?
    pub(crate) fn accepts(&self) -> bool {
        !self.leaving.load(Relaxed)
    }

    /// Is it not certain that the other end is still there? By the lane that the calling worker would take.
    pub(crate) fn is_suspect(&self) -> bool {
        let lanes = self.lanes.load();
        let worker_lane = workers::current().and_then(|worker| lanes.get(worker)?.as_ref());
        worker_lane.unwrap_or(&self.primary).is_suspect()
    }

    /// How long the other end took to answer the last PING. Returns `None` before the first one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.primary.round_trip()
    }

    /// Bytes on it, whatever lane they took. A tunnel counts them together with all others.
    pub(crate) fn byte_counters(&self) -> &Arc<ByteCounters> {
        self.primary.byte_counters()
    }

    /// From now on, no new requests.
    pub(crate) fn set_leaving(&self) {
        self.leaving.store(true, Relaxed);
    }

    /// One request more, until [`Target::leave`].
    pub(crate) fn enter(&self) {
        self.inflight.fetch_add(1, Relaxed);
    }

    pub(crate) fn leave(&self) {
        self.inflight.fetch_sub(1, Relaxed);
    }
}

/// A way to a target.
pub(crate) struct Lane {
    /// Opens streams on that lane.
    pub transport: Transport,
    /// It ends with the target. Should another lane break, the target may still be reached by this one.
    pub is_primary: bool,
}

/// A worker's lane, for as long as it lives.
pub(crate) struct LaneGuard {
    target: Arc<Target>,
    worker: usize,
}

impl Drop for LaneGuard {
    fn drop(&mut self) {
        self.target.set_lane(self.worker, None);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::num::NonZero;

    use piko_tunnel::session::agent::AgentSession;
    use piko_tunnel::session::node;
    use piko_tunnel::session::node::{Driver, Opener};
    use piko_tunnel::{Settings, TunnelConfig};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::workers::Workers;

    /// It ends when the driver is dropped.
    async fn tunnel() -> (Opener, Driver<DuplexStream>) {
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

    /// A leaving agent closed its lanes before their workers saw it, and each try of a request took the same one.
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
        assert!(!agent.is_full(), "a place is free again");
        (2..MAX_REQUESTS).for_each(|_| link.enter());
        assert!(link.is_full());
    }
}
