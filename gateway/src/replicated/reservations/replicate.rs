//! Replication of agents' claims over peer links.
//!
//! ```text
//! POST /piko/v1/node/claims?NODE     → 204; that node's claims have changed
//! GET  /piko/v1/node/claims?VERSION  → 204 if the peer's own claims have that version, else the version and the claims
//! ```
//! Each node is the only source of its own claims, so a fetched list replaces the previous one. A node fetches when it is
//! notified, when a link comes up, and periodically from a few peers at random. Earlier releases respond with 404.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use piko_wire::NodeId;
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::cluster::Table;
use crate::peer::query::{QueryError, query};
use crate::replicated::reservations::{Record, Reservations};
use crate::route::Links;

const PATH: &str = "/claims";
/// Interval between periodic fetches, which repair lost notifications.
const PULL_INTERVAL: Duration = Duration::from_secs(5);
/// Peers per periodic fetch.
const FANOUT: usize = 3;
/// Minimum time between rounds of notifications or fetches, so that a burst of changes costs few of them.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long one peer can delay a round.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Snapshot {
    version: u64,
    claims: Vec<Record>,
}

/// Keeps this node's claims in step with the cluster.
pub(crate) struct ReservationReplicator {
    pub(crate) local: Arc<Reservations>,
    table: Arc<Table>,
    links: Arc<Links>,
    /// The nodes to fetch from in the next round.
    pending: Mutex<HashSet<NodeId>>,
    wake: Notify,
}

impl ReservationReplicator {
    pub(crate) fn new(local: Arc<Reservations>, table: Arc<Table>, links: Arc<Links>) -> Arc<Self> {
        Arc::new(ReservationReplicator {
            local,
            table,
            links,
            pending: Mutex::default(),
            wake: Notify::new(),
        })
    }

    /// Fetches the claims of all nodes, so that a starting node does not grant what is taken.
    pub(crate) async fn catch_up(&self) {
        self.pull_all(self.peers()).await;
    }

    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let loops =
            async { tokio::join!(self.push(), self.pull_pending(), self.watch_links(), self.maintain()) };
        stop.run_until_cancelled(loops).await;
    }

    async fn push(&self) {
        let id = self.table.local_id();
        let target = format!("{PATH}?{}", utf8_percent_encode(id.as_str(), NON_ALPHANUMERIC));
        loop {
            self.local.changed.notified().await;
            self.local.refresh();
            let peers = self.peers();
            let pushes: Vec<_> = peers.iter().map(|id| self.notify(id, &target)).collect();
            join_all(pushes).await;
            sleep(ROUND_INTERVAL).await;
        }
    }

    async fn notify(&self, id: &NodeId, target: &str) {
        if !matches!(timeout(PEER_TIMEOUT, query(&self.links, id, &Method::POST, target)).await, Ok(Ok(_))) {
            debug!(node.id = %id, "failed to notify a node of changed claims");
        }
    }

    async fn pull_pending(&self) {
        loop {
            self.wake.notified().await;
            let peers: Vec<_> = self.pending.lock().drain().collect();
            self.pull_all(peers).await;
            sleep(ROUND_INTERVAL).await;
        }
    }

    async fn watch_links(&self) {
        let (mut changes, mut known) = (self.links.subscribe(), HashSet::new());
        loop {
            let mut current = HashSet::new();
            for node in self.table.active_remotes() {
                let Some(link) = self.links.good(&node) else { continue };
                current.insert(link.id());
                if !known.contains(&link.id()) {
                    self.schedule(node.id.clone());
                }
            }
            known = current;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn maintain(&self) {
        loop {
            sleep(PULL_INTERVAL).await;
            let mut peers = self.peers();
            let returned = self.local.expire(&peers, Instant::now());
            self.local.refresh();
            peers.shuffle(&mut rand::rng());
            peers.into_iter().take(FANOUT).chain(returned).for_each(|id| self.schedule(id));
        }
    }

    fn schedule(&self, id: NodeId) {
        self.pending.lock().insert(id);
        self.wake.notify_one();
    }

    fn peers(&self) -> Vec<NodeId> {
        self.table.active_remotes().iter().map(|node| node.id.clone()).collect()
    }

    async fn pull_all(&self, peers: Vec<NodeId>) {
        let pulls: Vec<_> = peers.iter().map(|id| self.pull(id)).collect();
        for error in join_all(pulls).await.into_iter().filter_map(Result::err) {
            debug!(%error, "failed to fetch a node's claims");
        }
        self.local.refresh();
    }

    async fn pull(&self, id: &NodeId) -> Result<(), QueryError> {
        let target = format!("{PATH}?{}", self.local.version_of(id));
        let response = timeout(PEER_TIMEOUT, query(&self.links, id, &Method::GET, &target)).await;
        let response = response.map_err(|_| QueryError::Failed("no response in time".into()))??;
        if response.status == StatusCode::OK {
            let snapshot: Snapshot =
                serde_json::from_slice(&response.body).map_err(|_| QueryError::Malformed)?;
            self.local.import(id.clone(), snapshot.version, snapshot.claims);
        }
        Ok(())
    }

    /// Handles another node's notification or fetch. Returns `None` for any other peer request.
    pub(crate) fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Response<Full<Bytes>>> {
        if path != PATH {
            return None;
        }
        let query = query.unwrap_or_default();
        if method == Method::POST {
            let id = percent_decode_str(query).decode_utf8_lossy().parse::<NodeId>().ok();
            if let Some(id) = id.filter(|id| self.table.knows(id)) {
                self.schedule(id);
            }
        } else if let Some((version, claims)) = self.local.export(query.parse().ok()) {
            let body = serde_json::to_vec(&Snapshot { version, claims }).unwrap_or_default();
            return Some(Response::new(Full::new(Bytes::from(body))));
        }
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::NO_CONTENT;
        Some(response)
    }
}
