//! Replication of certificates, challenges and failed orders over peer links.
//!
//! ```text
//! GET  /piko/v1/node/certificates?DIGEST        → the peer's summary, without versions if its store has that digest
//! GET  /piko/v1/node/certificates/record?NAME   → one record
//! POST /piko/v1/node/certificates/changed?NODE  → 204 once the peer has pulled from NODE
//! ```
//! Nodes without ACME respond with 404. Nothing is replicated without a cluster secret. Bodies are sealed with it, so
//! that a query forwarded from the admin port reveals no key.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use piko_wire::NodeId;
use rand::seq::SliceRandom as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::challenges::Challenges;
use super::orders::{Failure, InFlight, Orders};
use super::record::Record;
use super::seal::Sealer;
use super::store::{Store, Versions};
use crate::cluster::Table;
use crate::peer::query::{QueryError, query};
use crate::route::Links;

const SUMMARY: &str = "/certificates";
const RECORD: &str = "/certificates/record";
const CHANGED: &str = "/certificates/changed";
/// How long to wait for a peer. A pull that is interrupted keeps the records that it has fetched.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// Peers per periodic pull.
const FANOUT: usize = 3;

#[derive(Serialize, Deserialize)]
struct Summary {
    in_flight: InFlight,
    failures: HashMap<String, Failure>,
    versions: Versions,
}

/// What the other nodes are doing.
#[derive(Default)]
pub(super) struct Survey {
    /// The nodes that may order certificates, including those that did not respond.
    pub(super) nodes: Vec<NodeId>,
    /// Names that they are ordering, or have a better certificate for.
    pub(super) taken: HashSet<String>,
}

/// Keeps this node's certificates in step with the cluster.
pub(super) struct Replicator {
    pub(super) store: Arc<Store>,
    pub(super) challenges: Arc<Challenges>,
    pub(super) orders: Orders,
    pub(super) table: Arc<Table>,
    pub(super) links: Arc<Links>,
    pub(super) sealer: Option<Sealer>,
}

impl Replicator {
    /// Pulls from every active node.
    pub(super) async fn survey(&self) -> Survey {
        self.pull_all(self.peers()).await
    }

    /// Pulls from a few nodes, which repairs lost notifications.
    pub(super) async fn repair(&self) {
        let mut peers = self.peers();
        peers.shuffle(&mut rand::rng());
        peers.truncate(FANOUT);
        self.pull_all(peers).await;
    }

    /// Has every active node pull from this one, and waits for them.
    pub(super) async fn notify(&self) {
        let target = with_query(CHANGED, self.table.local_id().as_str());
        let notifications: Vec<_> = self.peers().into_iter().map(|id| self.notify_one(id, &target)).collect();
        join_all(notifications).await;
    }

    async fn notify_one(&self, id: NodeId, target: &str) {
        let response = timeout(PEER_TIMEOUT, query(&self.links, &id, &Method::POST, target)).await;
        if !matches!(response, Ok(Ok(response)) if !response.status.is_server_error()) {
            warn!(node.id = %id, "a node did not confirm a certificate or challenge");
        }
    }

    fn peers(&self) -> Vec<NodeId> {
        if self.sealer.is_none() {
            return Vec::new();
        }
        self.table.active_remotes().iter().map(|node| node.id.clone()).collect()
    }

    async fn pull_all(&self, peers: Vec<NodeId>) -> Survey {
        let pulls: Vec<_> = peers.into_iter().map(|id| self.survey_one(id)).collect();
        let mut all = Survey::default();
        for one in join_all(pulls).await {
            all.nodes.extend(one.nodes);
            all.taken.extend(one.taken);
        }
        self.store.save().await;
        all
    }

    async fn survey_one(&self, id: NodeId) -> Survey {
        let mut taken = HashSet::new();
        match timeout(PEER_TIMEOUT, self.pull(&id, &mut taken)).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => return Survey::default(),
            Ok(Err(error)) => debug!(node.id = %id, %error, "failed to fetch a node's certificates"),
            Err(_) => debug!(node.id = %id, "timed out fetching a node's certificates"),
        }
        Survey { nodes: vec![id], taken }
    }

    /// Returns `false` if the node does not use ACME.
    async fn pull(&self, id: &NodeId, taken: &mut HashSet<String>) -> Result<bool, QueryError> {
        let digest = self.store.digest().to_string();
        let Some(summary) = self.fetch::<Summary>(id, SUMMARY, &digest).await? else { return Ok(false) };
        for (name, key_authorization) in summary.in_flight {
            if let Some(Err(error)) = key_authorization.map(|value| self.challenges.insert(&name, &value)) {
                warn!(%name, %error, "cannot serve another node's challenge");
            }
            taken.insert(name);
        }
        let mut missing = Vec::new();
        for (name, (directory, version)) in summary.versions {
            if self.store.wants(&name, &directory, version) {
                missing.push(name);
            }
        }
        taken.extend(missing.iter().cloned());
        // Concurrent pulls from several nodes then fetch different records.
        missing.shuffle(&mut rand::rng());
        for name in missing {
            if let Some(record) = self.fetch::<Record>(id, RECORD, &name).await?
                && let Err(error) = self.store.insert(record)
            {
                warn!(node.id = %id, %name, %error, "ignoring another node's certificate");
            }
        }
        for (name, failure) in summary.failures {
            if failure.version == self.store.version(&name) {
                self.orders.merge(name, failure);
            }
        }
        Ok(true)
    }

    async fn fetch<T: DeserializeOwned>(
        &self,
        id: &NodeId,
        path: &str,
        argument: &str,
    ) -> Result<Option<T>, QueryError> {
        let target = with_query(path, argument);
        let response = query(&self.links, id, &Method::GET, &target).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let json = self.sealer.as_ref().and_then(|sealer| sealer.open(path, &response.body));
        json.and_then(|json| serde_json::from_slice(&json).ok()).map(Some).ok_or(QueryError::Malformed)
    }

    /// Handles another node's pull or notification. Returns `None` for any other peer request.
    pub(super) async fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Response<Full<Bytes>>> {
        if !path.starts_with(SUMMARY) {
            return None;
        }
        let sealer = self.sealer.as_ref()?;
        let argument = percent_decode_str(query.unwrap_or_default()).decode_utf8_lossy().into_owned();
        let json = match path {
            SUMMARY => serde_json::to_vec(&self.summary(&argument)).ok()?,
            RECORD => serde_json::to_vec(&*self.store.get(&argument)?).ok()?,
            CHANGED if method == Method::POST => {
                return Some(self.handle_changed(argument.parse().ok()?).await);
            }
            _ => return None,
        };
        Some(Response::new(Full::new(Bytes::from(sealer.seal(path, &json)))))
    }

    fn summary(&self, digest: &str) -> Summary {
        // Read first: an order records its result before it ends, so the summary shows one or the other.
        let in_flight = self.orders.in_flight.lock().clone();
        let is_same = digest.parse::<u64>() == Ok(self.store.digest());
        let versions = if is_same { Versions::new() } else { self.store.versions() };
        Summary { in_flight, failures: self.orders.failures(), versions }
    }

    async fn handle_changed(&self, id: NodeId) -> Response<Full<Bytes>> {
        let mut taken = HashSet::new();
        let pulled = matches!(timeout(PEER_TIMEOUT, self.pull(&id, &mut taken)).await, Ok(Ok(_)));
        self.store.save().await;
        let mut response = Response::new(Full::default());
        *response.status_mut() = if pulled { StatusCode::NO_CONTENT } else { StatusCode::BAD_GATEWAY };
        response
    }
}

fn with_query(path: &str, argument: &str) -> String {
    format!("{path}?{}", utf8_percent_encode(argument, NON_ALPHANUMERIC))
}
