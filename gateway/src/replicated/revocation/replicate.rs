//! Replication of revocations over peer links.
//!
//! ```text
//! POST /piko/v1/node/revoked?ENTRY   → the peer's storage state; ENTRY is percent-encoded JSON
//! GET  /piko/v1/node/revoked?DIGEST  → 204 if the peer's list has that digest, else the list
//! ```
//! The node that takes a command pushes it to every other. Each node also pulls from a peer whose link has come up, and
//! periodically from a few at random. Nodes of earlier releases respond with 404. Like admin commands, revocations
//! cross only links that are authenticated with the cluster secret.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use piko_auth::Revocation;
use piko_wire::NodeId;
use rand::seq::SliceRandom as _;
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::store::{Revocations, Storage};
use crate::cluster::Table;
use crate::peer::query::{QueryError, query};
use crate::route::Links;

const PATH: &str = "/revoked";
/// Interval between periodic pulls, which repair lost pushes.
const PULL_INTERVAL: Duration = Duration::from_secs(5);
/// Peers per periodic pull, and concurrent pulls. Each may return the whole list.
const FANOUT: usize = 3;
/// How long an admin command or a starting node waits for its peers.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps this node's revocations in step with the cluster.
pub(crate) struct Replicator {
    pub(crate) local: Arc<Revocations>,
    pub(crate) table: Arc<Table>,
    pub(crate) links: Arc<Links>,
    pub(crate) links_authenticated: bool,
}

/// The result of a revocation on one node: either `storage` or `error`.
#[derive(Serialize)]
pub(crate) struct NodeResult {
    id: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<Storage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Replicator {
    /// Enforces a revocation here and on every active node. This node's result comes first.
    pub(crate) async fn revoke(&self, entry: &Revocation) -> Vec<NodeResult> {
        self.local.merge(vec![entry.clone()]);
        let json = serde_json::to_vec(entry).unwrap_or_default();
        let target = format!("{PATH}?{}", percent_encode(&json, NON_ALPHANUMERIC));
        let pushes: Vec<_> = self.peers().into_iter().map(|id| self.push(id, &target)).collect();
        let (storage, mut results) = tokio::join!(self.local.save(), join_all(pushes));
        results.insert(0, NodeResult { id: self.table.local_id(), storage: Some(storage), error: None });
        results
    }

    async fn push(&self, id: NodeId, target: &str) -> NodeResult {
        let result = self.try_push(&id, target).await;
        if let Err(error) = &result {
            warn!(node.id = %id, %error, "a node did not confirm a revocation");
        }
        NodeResult { id, storage: result.as_ref().ok().copied(), error: result.err() }
    }

    async fn try_push(&self, id: &NodeId, target: &str) -> Result<Storage, String> {
        if !self.links_authenticated {
            return Err("links are not authenticated; set cluster.secret, or revoke on each node".into());
        }
        let response = timeout(PEER_TIMEOUT, query(&self.links, id, &Method::POST, target)).await;
        let response = response.map_err(|_| format!("no response within {PEER_TIMEOUT:?}"))?;
        let response = response.map_err(|error| error.to_string())?;
        match response.status {
            StatusCode::OK => serde_json::from_slice(&response.body).map_err(|_| "malformed response".into()),
            StatusCode::NOT_FOUND => Err("its version does not support revocation; upgrade it".into()),
            StatusCode::CONFLICT => Err("its revocation list is full".into()),
            status => Err(format!("responded with {status}")),
        }
    }

    /// Learns what this node missed while it was down. A peer that does not respond delays it only briefly.
    pub(crate) async fn catch_up(&self) {
        let mut peers = self.peers();
        peers.shuffle(&mut rand::rng());
        if timeout(PEER_TIMEOUT, self.pull_all(peers)).await.is_err() {
            warn!("some nodes did not send their revocations in time; will keep trying");
        }
    }

    /// Reconciles with the peers and maintains the file until stopped.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(async { tokio::join!(self.pull_new_links(), self.maintain()) }).await;
    }

    async fn pull_new_links(&self) {
        let (mut changes, mut known) = (self.links.subscribe(), HashSet::new());
        loop {
            let (mut current, mut new) = (HashSet::new(), Vec::new());
            for node in self.table.active_remotes() {
                let Some(link) = self.links.good(&node) else { continue };
                current.insert(link.id());
                if !known.contains(&link.id()) {
                    new.push(node.id.clone());
                }
            }
            known = current;
            self.pull_all(new).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn maintain(&self) {
        let mut ticks = interval(PULL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.local.remove_expired();
            self.local.save().await;
            let mut peers = self.peers();
            peers.shuffle(&mut rand::rng());
            peers.truncate(FANOUT);
            self.pull_all(peers).await;
        }
    }

    fn peers(&self) -> Vec<NodeId> {
        self.table.active_remotes().iter().map(|node| node.id.clone()).collect()
    }

    async fn pull_all(&self, peers: Vec<NodeId>) {
        if !self.links_authenticated {
            return;
        }
        for batch in peers.chunks(FANOUT) {
            let pulls: Vec<_> = batch.iter().map(|id| self.pull(id)).collect();
            for error in join_all(pulls).await.into_iter().filter_map(Result::err) {
                debug!(%error, "failed to fetch a node's revocations");
            }
        }
    }

    async fn pull(&self, id: &NodeId) -> Result<(), QueryError> {
        let target = format!("{PATH}?{:x}", self.local.current().digest());
        let response = query(&self.links, id, &Method::GET, &target).await?;
        if response.status == StatusCode::OK {
            self.local.merge(serde_json::from_slice(&response.body).map_err(|_| QueryError::Malformed)?);
            self.local.save().await;
        }
        Ok(())
    }

    /// Handles another node's push or pull. Returns `None` for any other peer request.
    pub(crate) async fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Response<Full<Bytes>>> {
        if path != PATH {
            return None;
        }
        if !self.links_authenticated {
            return Some(empty(StatusCode::FORBIDDEN));
        }
        let query = query.unwrap_or_default();
        if method == Method::POST {
            return Some(self.handle_push(query).await);
        }
        let list = self.local.current();
        if u128::from_str_radix(query, 16) == Ok(list.digest()) {
            return Some(empty(StatusCode::NO_CONTENT));
        }
        Some(json(&list.entries().collect::<Vec<_>>()))
    }

    async fn handle_push(&self, query: &str) -> Response<Full<Bytes>> {
        let entry = serde_json::from_slice::<Revocation>(&percent_decode_str(query).collect::<Vec<u8>>());
        let Ok(entry) = entry else { return empty(StatusCode::BAD_REQUEST) };
        if !self.local.merge(vec![entry]) {
            return empty(StatusCode::CONFLICT);
        }
        let storage = self.local.save().await;
        json(&storage)
    }
}

fn json(value: &impl Serialize) -> Response<Full<Bytes>> {
    Response::new(Full::new(Bytes::from(serde_json::to_vec(value).unwrap_or_default())))
}

fn empty(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}
