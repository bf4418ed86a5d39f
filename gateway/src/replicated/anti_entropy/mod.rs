//! The anti-entropy driver of all replicated stores.
//!
//! A pull is `GET /piko/v1/node/PATH?DIGEST`. The peer responds with 204 if it has nothing for that digest, with its
//! export otherwise, and with 404 if it lacks the store. A node pulls when it joins, when a link comes up, and
//! periodically from a few peers at random. Each store also announces its changes, so pulls mostly repair lost messages.

pub(super) mod notify;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderName, Method, Response, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use piko_wire::NodeId;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::peers::Peers;
use crate::peer::query::{QueryError, QueryResponse};

/// Interval between periodic pulls, and between retries of a failed write.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between the pulls of a starting node that no peer has responded to.
const SYNC_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Peers per periodic pull.
pub(super) const FANOUT: usize = 3;
/// Minimum time between rounds of notifications or scheduled pulls, so that a burst of changes costs few of them.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long a starting node or an announcement waits for peers.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// In the response to a pull: the peer has the cluster's state.
const SYNCHRONIZED: HeaderName = HeaderName::from_static("x-piko-synchronized");

pub(super) type PeerResponse = Response<Full<Bytes>>;

/// One node's copy of a store.
#[async_trait]
pub(crate) trait Replica: Send + Sync + 'static {
    /// What a pull reveals about the peer, besides its data.
    type Observed: Default + Send;

    const PATH: &'static str;
    /// How long one pull may take. One that is interrupted keeps what it has merged.
    const PULL_TIMEOUT: Duration;
    /// Maximum concurrent pulls of one round.
    const CONCURRENCY: usize = usize::MAX;
    /// Whether exports may be merged in any order. If not, rounds in the background do not overlap.
    const IS_COMMUTATIVE: bool = true;

    /// Identifies what this node already has of the peer's data.
    fn digest(&self, peer: &NodeId) -> String;

    /// The data for a node that has `digest`, or `None` if it lacks nothing.
    fn export(&self, digest: &str) -> Option<Vec<u8>>;

    /// Adds a peer's export. `peers` serves further queries, if the export is only an index.
    async fn merge(
        &self,
        peer: &NodeId,
        export: &[u8],
        peers: &dyn Peers,
        observed: &mut Self::Observed,
    ) -> Result<(), QueryError>;

    /// Publishes or saves what has changed.
    async fn commit(&self);

    /// Removes what has expired. Returns the `active` nodes that must be pulled from again.
    fn expire(&self, active: &[NodeId]) -> Vec<NodeId>;
}

/// Keeps a [`Replica`] in step with the cluster.
pub(crate) struct Replicator<R> {
    pub(crate) local: Arc<R>,
    pub(super) peers: Arc<dyn Peers>,
    /// False if the store must not cross the links that the cluster has.
    pub(super) is_enabled: bool,
    /// The nodes to pull from in the next scheduled round.
    scheduled: Mutex<HashSet<NodeId>>,
    wake: Notify,
    /// Whether a pull has succeeded from a synchronized peer, or from what was then the oldest.
    is_synchronized: AtomicBool,
    rng: Mutex<StdRng>,
}

impl<R: Replica> Replicator<R> {
    /// Creates the replicator of a store that may cross any link.
    pub(crate) fn new(local: Arc<R>, peers: Arc<dyn Peers>) -> Arc<Self> {
        Replicator::enabled_if(true, local, peers)
    }

    /// Creates the replicator of a store that may cross the cluster's links only if `is_enabled`.
    pub(crate) fn enabled_if(is_enabled: bool, local: Arc<R>, peers: Arc<dyn Peers>) -> Arc<Self> {
        let rng = Mutex::new(StdRng::from_rng(&mut rand::rng()));
        Arc::new(Replicator {
            local,
            peers,
            is_enabled,
            scheduled: Mutex::default(),
            wake: Notify::new(),
            is_synchronized: AtomicBool::new(false),
            rng,
        })
    }

    /// Learns what this node missed while it was down. A peer that does not respond delays it only briefly.
    pub(crate) async fn catch_up(&self) {
        if timeout(PEER_TIMEOUT, self.pull_all(self.shuffled())).await.is_err() {
            warn!(store = R::PATH, "some nodes did not send their state in time; will keep trying");
        }
    }

    /// Like [`Replicator::catch_up`], but waits for the state of a synchronized peer, or of the oldest one. Any other
    /// may itself be starting, with nothing to give. Returns `false` if there is no peer, or the oldest is unreachable.
    pub(crate) async fn synchronize(&self) -> bool {
        self.catch_up().await;
        let has_oldest =
            || self.peers.members().first().is_some_and(|oldest| self.peers.active().contains(oldest));
        while self.is_enabled && !self.is_synchronized.load(Relaxed) && has_oldest() {
            warn!(store = R::PATH, "not ready: waiting for the state of a running node; check the peer port");
            tokio::join!(self.catch_up(), sleep(SYNC_RETRY_INTERVAL));
        }
        self.local.commit().await;
        !self.is_enabled || self.is_synchronized.load(Relaxed)
    }

    /// Pulls and expires until stopped.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let periodic = async {
            loop {
                self.repair().await;
                sleep(REPAIR_INTERVAL).await;
            }
        };
        let on_new_links = async {
            let mut known = HashSet::new();
            loop {
                self.schedule(self.peers.new_links(&mut known).await);
            }
        };
        let scheduled = async {
            loop {
                self.wake.notified().await;
                self.pull_scheduled().await;
                sleep(ROUND_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(async { tokio::join!(periodic, on_new_links, scheduled) }).await;
    }

    async fn repair(&self) {
        let mut nodes = self.shuffled();
        self.schedule(self.local.expire(&nodes));
        self.local.commit().await;
        nodes.truncate(FANOUT);
        if R::IS_COMMUTATIVE {
            // Outside the schedule, so that a stalled peer does not delay the pull for a new link.
            self.pull_all(nodes).await;
        } else {
            self.schedule(nodes);
        }
    }

    /// Pulls from all active nodes, without waiting for it.
    pub(crate) fn pull_soon(&self) {
        self.schedule(self.peers.active());
    }

    /// Pulls from these nodes soon.
    pub(super) fn schedule(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let mut scheduled = self.scheduled.lock();
        scheduled.extend(nodes);
        if !scheduled.is_empty() {
            self.wake.notify_one();
        }
    }

    async fn pull_scheduled(&self) {
        let nodes = self.scheduled.lock().drain().collect();
        self.pull_all(nodes).await;
    }

    fn shuffled(&self) -> Vec<NodeId> {
        let mut nodes = self.peers.active();
        nodes.shuffle(&mut *self.rng.lock());
        nodes
    }

    /// Returns the pulls of all nodes that may have the store, including those that failed.
    pub(super) async fn pull_all(&self, nodes: Vec<NodeId>) -> Vec<Pull<R::Observed>> {
        if !self.is_enabled {
            return Vec::new();
        }
        let mut pulls = Vec::new();
        for batch in nodes.chunks(R::CONCURRENCY) {
            let pending: Vec<_> = batch.iter().map(|node| self.pull(node)).collect();
            pulls.extend(join_all(pending).await.into_iter().flatten());
            self.local.commit().await;
        }
        pulls
    }

    async fn pull(&self, node: &NodeId) -> Option<Pull<R::Observed>> {
        let target = target(R::PATH, &self.local.digest(node));
        let mut observed = R::Observed::default();
        let exchange = async {
            let response = self.peers.query(node, &Method::GET, &target).await?;
            match response.status {
                StatusCode::OK => self.local.merge(node, &response.body, &*self.peers, &mut observed).await?,
                StatusCode::NO_CONTENT | StatusCode::NOT_FOUND => {}
                status => return Err(QueryError::Failed(format!("responded with {status}"))),
            }
            if !self.is_synchronized.load(Relaxed)
                && (response.headers.contains_key(SYNCHRONIZED) || self.peers.members().first() == Some(node))
            {
                self.is_synchronized.store(true, Relaxed);
            }
            Ok(response.status)
        };
        let result = within(R::PULL_TIMEOUT, exchange).await;
        if let Err(error) = &result {
            debug!(node.id = %node, store = R::PATH, %error, "failed to pull a node's state");
        }
        (result != Ok(StatusCode::NOT_FOUND)).then(|| Pull {
            node: node.clone(),
            is_complete: result.is_ok(),
            observed,
        })
    }

    /// Sends `POST path?argument` to the cluster. Returns a result for every node that should be there.
    pub(super) async fn announce(
        &self,
        path: &str,
        argument: &str,
    ) -> Vec<(NodeId, Result<QueryResponse, String>)> {
        let target = &target(path, argument);
        let active = &self.peers.active();
        let send = |node: NodeId| async move {
            let response = match self.is_enabled {
                true if !active.contains(&node) => Err("the node is unreachable".to_owned()),
                true => within(PEER_TIMEOUT, self.peers.query(&node, &Method::POST, target)).await,
                false => Err("links are not authenticated; set cluster.secret".to_owned()),
            };
            (node, response)
        };
        join_all(self.peers.members().into_iter().map(send)).await
    }

    /// Responds to a peer's pull.
    pub(super) fn serve_pull(&self, digest: &str) -> PeerResponse {
        // Read first, so that it is true of the export.
        let is_synchronized = self.is_synchronized.load(Relaxed);
        let export = self.local.export(digest);
        let mut response =
            export.map_or_else(|| status(StatusCode::NO_CONTENT), |export| Response::new(export.into()));
        if is_synchronized {
            response.headers_mut().insert(SYNCHRONIZED, 1.into());
        }
        response
    }
}

/// The outcome of a pull from one node.
pub(super) struct Pull<T> {
    pub(super) node: NodeId,
    pub(super) is_complete: bool,
    pub(super) observed: T,
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, QueryError>>) -> Result<T, String> {
    let result = timeout(limit, work).await.map_err(|_| format!("no response within {limit:?}"))?;
    result.map_err(|error| error.to_string())
}

/// A request target whose whole query is one argument.
pub(super) fn target(path: &str, argument: &str) -> String {
    format!("{path}?{}", utf8_percent_encode(argument, NON_ALPHANUMERIC))
}

/// The argument of a [`target`].
pub(super) fn argument(query: Option<&str>) -> String {
    percent_decode_str(query.unwrap_or_default()).decode_utf8_lossy().into_owned()
}

pub(super) fn status(status: StatusCode) -> PeerResponse {
    let mut response = PeerResponse::default();
    *response.status_mut() = status;
    response
}
