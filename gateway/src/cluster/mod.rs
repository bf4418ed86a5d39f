//! Cluster membership (memberlist) and replication of each node's endpoint table.
//!
//! The replication logic is in `piko-cluster`, which does no I/O. [`Table`] wraps it with a lock and a clock, and
//! `driver` executes its actions. `gossip` runs memberlist. Both use `port` (UDP) and `tcp`, with the wire formats in
//! `packet` and `stream`; `transport` adapts the port to memberlist. `join` and `balancer` discover nodes, and
//! `initial_sync` waits for the first table. All keys are derived in [`crate::cluster::trust::secret`].

mod balancer;
mod driver;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gossip;
mod initial_sync;
mod join;
mod options;
mod packet;
mod port;
#[cfg(feature = "simulation")]
pub(crate) mod simulated;
mod stream;
mod table;
mod tcp;
mod transport;
pub(crate) mod trust;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use piko_wire::{InvalidNode, NodeId};
use rand::RngExt as _;
use tokio_util::sync::CancellationToken;

use crate::metrics::GossipMetrics;
use crate::runtime::watchdog::Heartbeat;
use gossip::Gossip;
pub(crate) use options::{ClusterError, Options};
use piko_cluster::Config;
pub(crate) use piko_cluster::{
    Caps, Identity, Link, Listing, MAX_AGENTS, NodeView, POLL_INTERVAL, POLL_RETRY_DELAY, RemoteNode,
    RemoteRoute, Status,
};
pub(crate) use table::Table;
use trust::LocalUser;

/// This node's cluster membership.
pub(crate) struct Cluster {
    table: Arc<Table>,
    gossip: Arc<Gossip>,
    join: join::Joiner,
    stop: CancellationToken,
    /// A dedicated runtime, so that gossip problems cannot affect requests.
    runtime: Mutex<Option<tokio::runtime::Runtime>>,
    heartbeat: Arc<Heartbeat>,
}

/// Gossip needs little CPU. A second thread keeps one stuck task from stopping it.
const GOSSIP_THREADS: usize = 2;

/// Generates a node ID from `prefix` and seven random characters. Fails if the prefix is invalid.
pub(crate) fn node_id(prefix: &str) -> Result<NodeId, InvalidNode> {
    const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    let mut rng = rand::rng();
    let random = (0..7).map(|_| char::from(ALPHABET[rng.random_range(0..ALPHABET.len())]));
    prefix.chars().chain(random).collect::<String>().parse()
}

impl Cluster {
    /// Starts gossip. Nothing is joined yet.
    pub(crate) async fn start(options: Options, metrics: GossipMetrics) -> Result<Cluster, ClusterError> {
        let fail = |message: String| ClusterError::Start { addr: options.bind, message };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(GOSSIP_THREADS)
            .thread_name("gossip")
            .enable_all()
            .build()
            .map_err(|e| fail(e.to_string()))?;
        let heartbeat = Heartbeat::new("gossip");
        runtime.spawn(heartbeat.clone().beat());
        let caps = Caps { nodes: options.max_nodes, endpoints: options.max_endpoints };
        let max_packet = packet::max_body(options.max_packet_size);
        let table = Arc::new(Table::new(Config { identity: options.identity.clone(), caps, max_packet }));
        let started = Gossip::start(runtime.handle().clone(), &options, table.clone(), metrics).await;
        let (gossip, events) = match started {
            Ok(parts) => parts,
            Err(message) => {
                runtime.shutdown_background();
                return Err(fail(message));
            }
        };
        let gossip = Arc::new(gossip);
        let stop = CancellationToken::new();
        // Both end with the runtime they run on, which `shutdown` and `Drop` stop.
        runtime.spawn(driver::run(gossip.clone(), table.clone(), events, stop.clone()));
        let join = join::Joiner::new(&options, gossip.clone(), table.clone());
        Ok(Cluster { table, gossip, join, stop, runtime: Mutex::new(Some(runtime)), heartbeat })
    }

    /// Performs the initial join and starts the rejoin loop. Completes once the node has another node's table, has no
    /// join addresses, or finds no other node. Returns the number of nodes joined.
    pub(crate) async fn join(&self) -> Result<usize, ClusterError> {
        let joined = self.join.join_first().await;
        if let Some(runtime) = self.runtime.lock().as_ref() {
            runtime.spawn(self.join.clone().rejoin(self.stop.clone()));
        }
        let joined = joined?;
        if self.join.has_addresses() {
            initial_sync::table(&self.table, joined > 0).await;
        }
        Ok(joined)
    }

    /// Completes the join, unless this node would start a second cluster beside a running one with another secret.
    pub(crate) async fn confirm<F>(&self, has_ready_peer: impl Fn() -> F) -> Result<(), ClusterError>
    where
        F: Future<Output = bool>,
    {
        self.join.confirm(has_ready_peer).await?;
        self.gossip.finish_join();
        Ok(())
    }

    /// Whether a starting node that has lost its oldest peer must wait for that peer's state. If the peer has left or no
    /// longer responds, the node goes on as if it had just started, and so may fail to join.
    pub(crate) async fn must_wait(&self, has_joined: bool) -> Result<bool, ClusterError> {
        let known = self.table.other_members().into_iter().filter(|node| self.table.knows(&node.identity.id));
        match known.min_by_key(|node| node.identity.epoch).and_then(|node| node.gossip_addr) {
            Some(oldest) if self.join.join(oldest).await.is_ok() => Ok(true),
            None if !has_joined => Ok(false),
            _ => Ok(self.table.active_remotes().is_empty() && self.join.join_first().await? > 0),
        }
    }

    /// The shared view of the cluster.
    pub(crate) fn table(&self) -> Arc<Table> {
        self.table.clone()
    }

    /// The heartbeat of the gossip runtime.
    pub(crate) fn heartbeat(&self) -> Arc<Heartbeat> {
        self.heartbeat.clone()
    }

    /// The advertised gossip address.
    pub(crate) fn gossip_addr(&self) -> SocketAddr {
        self.gossip.addr()
    }

    /// The only user whose nodes may join, unless there is a secret or `cluster.insecure`.
    pub(crate) fn local_user(&self) -> Option<Arc<LocalUser>> {
        self.gossip.local_user()
    }

    /// Announces that this node is leaving. Idempotent.
    pub(crate) async fn leave(&self, within: Duration) {
        if !self.stop.is_cancelled() {
            self.stop.cancel();
            let _ = tokio::time::timeout(within, self.gossip.leave()).await;
        }
    }

    /// Stops gossip. Unless [`Cluster::leave`] was called first, other nodes will see this one as unreachable.
    pub(crate) async fn shutdown(&self) {
        self.stop.cancel();
        let _ = tokio::time::timeout(Duration::from_secs(1), self.gossip.shutdown()).await;
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::cluster::trust::ClusterKey;
    use crate::metrics::Metrics;

    pub(super) fn options(epoch: u64, bind: SocketAddr, join: Vec<String>) -> Options {
        let at = |port: u16| format!("127.0.0.1:{port}");
        let id = format!("node-{epoch}").parse().unwrap();
        let identity = Identity { id, epoch, proxy_addr: at(1), admin_addr: at(2), peer_addr: at(4) };
        Options {
            identity,
            bind,
            advertise: None,
            join,
            join_balancer: None,
            join_timeout: Duration::from_secs(5),
            abort_if_join_fails: true,
            key: Some(ClusterKey::derive("a secret of the tests").unwrap()),
            insecure: false,
            max_nodes: 8,
            max_endpoints: 8,
            gossip_interval: Duration::from_millis(100),
            max_packet_size: 1400,
        }
    }

    pub(super) async fn start(epoch: u64, bind: SocketAddr, join: Vec<String>) -> Cluster {
        let options = options(epoch, bind, join);
        let cluster = Cluster::start(options, Metrics::new(0).gossip.clone()).await.unwrap();
        cluster.join().await.unwrap();
        cluster
    }

    /// With an older epoch, its packets would be dropped as replays from a previous process.
    #[tokio::test]
    async fn node_rejoins_after_its_clock_is_set_back() {
        let other = start(100, "127.0.0.1:0".parse().unwrap(), Vec::new()).await;
        let join = vec![other.gossip_addr().to_string()];
        let before = start(300, "127.0.0.1:0".parse().unwrap(), join.clone()).await;
        let addr = before.gossip_addr();
        // Without a goodbye, as if it were killed.
        before.shutdown().await;
        drop(before);
        let after = start(200, addr, join).await;
        let route = "my-endpoint".parse().unwrap();
        after.table().set_local(&route, Listing { upstreams: 1, ..Listing::default() });
        let table = other.table();
        let mut changes = table.subscribe_changes();
        let known = async {
            while table.remote(&route).is_none() {
                changes.changed().await.unwrap();
            }
        };
        timeout(Duration::from_secs(20), known).await.expect("the other node has its table");
        assert_eq!(after.table().identity().epoch, 301);
    }
}
