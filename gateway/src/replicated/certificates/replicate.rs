//! Replication of certificates, challenges and failed orders over peer links.
//!
//! ```text
//! GET  /piko/v1/node/certificates?DIGEST        → the peer's summary, without versions if its store has that digest
//! GET  /piko/v1/node/certificates/record?NAME   → one record
//! POST /piko/v1/node/certificates/changed?NODE  → 204 once the peer has pulled from NODE
//! ```
//! Nodes without ACME respond with 404. Nothing is replicated without a cluster secret. Bodies are sealed with it, so
//! that a query forwarded from the admin port reveals no key.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, Response, StatusCode};
use piko_wire::NodeId;
use rand::seq::SliceRandom as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::authority::Registrar;
use super::backoff::OrderFailure;
use super::challenges::Challenges;
use super::orders::{InFlight, Orders};
use super::record::Record;
use super::seal::Sealers;
use super::store::Store;
use crate::peer::query::QueryError;
use crate::replicated::anti_entropy::{
    PEER_TIMEOUT, PeerResponse, Replica, Replicator, argument, status, target,
};
use crate::replicated::peers::Peers;

const SUMMARY: &str = "/certificates";
const RECORD: &str = "/certificates/record";
const CHANGED: &str = "/certificates/changed";

#[derive(Serialize, Deserialize)]
struct Summary {
    in_flight: InFlight,
    failures: HashMap<String, OrderFailure>,
    /// The directory URL and the version of each record.
    versions: BTreeMap<String, (String, i64)>,
    /// Apart from `versions`, whose format 0.3.0 must still read.
    #[serde(default)]
    issued: HashMap<String, i64>,
}

/// What the other nodes are doing.
pub(super) struct Survey {
    /// The nodes that may order certificates, including those that did not respond.
    pub(super) nodes: Vec<NodeId>,
    /// Names that they are ordering, or have a better certificate for.
    pub(super) taken: HashSet<String>,
}

/// The state that nodes with ACME share.
pub(super) struct AcmeState {
    pub(super) store: Arc<Store>,
    pub(super) challenges: Arc<Challenges>,
    pub(super) orders: Arc<Orders>,
    pub(super) registrar: Registrar,
    /// A name and its wildcard share one TXT record, which a simple command would overwrite.
    pub(super) editing_dns: tokio::sync::Mutex<()>,
    pub(super) sealers: Sealers,
}

impl AcmeState {
    fn seal(&self, path: &str, value: &impl Serialize) -> Option<Vec<u8>> {
        Some(self.sealers.current.as_ref()?.seal(path, &serde_json::to_vec(value).ok()?).into_bytes())
    }

    fn open<T: DeserializeOwned>(&self, path: &str, body: &[u8]) -> Result<T, QueryError> {
        let json = self.sealers.open_message(path, body);
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(QueryError::Malformed)
    }
}

#[async_trait]
impl Replica for AcmeState {
    /// See [`Survey::taken`].
    type Observed = HashSet<String>;

    const PATH: &'static str = SUMMARY;
    const PULL_TIMEOUT: Duration = PEER_TIMEOUT;

    fn digest(&self, _: &NodeId) -> String {
        self.store.digest().to_string()
    }

    fn export(&self, digest: &str) -> Option<Vec<u8>> {
        // Read first: an order records its result before it ends, so the summary shows one or the other.
        let in_flight = self.orders.in_flight.lock().clone();
        let is_same = digest.parse::<u64>() == Ok(self.store.digest());
        let records = if is_same { Vec::new() } else { self.store.records() };
        let versions = records.iter().map(|r| (r.name.clone(), (r.directory.clone(), r.version))).collect();
        let issued = records.iter().map(|record| (record.name.clone(), record.issued)).collect();
        let failures = self.orders.read(|saved| saved.failures.clone());
        self.seal(SUMMARY, &Summary { in_flight, failures, versions, issued })
    }

    async fn merge(
        &self,
        peer: &NodeId,
        export: &[u8],
        peers: &dyn Peers,
        taken: &mut HashSet<String>,
    ) -> Result<(), QueryError> {
        let summary: Summary = self.open(SUMMARY, export)?;
        for (name, key_authorization) in summary.in_flight {
            if let Some(Err(error)) = key_authorization.map(|value| self.challenges.insert(&name, &value)) {
                warn!(%name, %error, "cannot serve another node's challenge");
            }
            taken.insert(name);
        }
        let mut missing = Vec::new();
        for (name, (directory, version)) in summary.versions {
            let issued = summary.issued.get(&name).copied().unwrap_or_default();
            if self.store.wants(&name, &directory, (issued, version)) {
                missing.push(name);
            }
        }
        taken.extend(missing.iter().cloned());
        // Concurrent pulls from several nodes then fetch different records.
        missing.shuffle(&mut rand::rng());
        for name in missing {
            let response = peers.query(peer, &Method::GET, &target(RECORD, &name)).await?;
            if response.status != StatusCode::NOT_FOUND
                && let Err(error) = self.store.insert(self.open::<Record>(RECORD, &response.body)?)
            {
                warn!(node.id = %peer, %name, %error, "ignoring another node's certificate");
            }
        }
        for (name, failure) in summary.failures {
            if failure.version == self.store.version(&name) {
                self.orders.merge(name, failure);
            }
        }
        Ok(())
    }

    async fn commit(&self) {
        self.store.save().await;
        self.orders.save().await;
    }

    fn expire(&self, _: &[NodeId]) -> Vec<NodeId> {
        self.challenges.remove_expired();
        self.orders.remove_expired();
        Vec::new()
    }
}

impl Replicator<AcmeState> {
    /// Pulls from every active node.
    pub(super) async fn survey(&self) -> Survey {
        let pulls = self.pull_all(self.peers.active()).await;
        let nodes = pulls.iter().map(|pull| pull.node.clone()).collect();
        Survey { nodes, taken: pulls.into_iter().flat_map(|pull| pull.observed).collect() }
    }

    /// Has every active node pull from this one, and waits for them.
    pub(super) async fn notify(&self) {
        for (node, response) in self.announce(CHANGED, self.peers.local_id().as_str()).await {
            if self.is_enabled && !response.is_ok_and(|response| !response.status.is_server_error()) {
                warn!(node.id = %node, "a node did not confirm a certificate or challenge");
            }
        }
    }

    /// Handles another node's pull or notification. Returns `None` for any other peer request.
    pub(super) async fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<PeerResponse> {
        match path {
            _ if !self.is_enabled => None,
            SUMMARY => Some(self.serve_pull(&argument(query))),
            RECORD => Some(Response::new(
                self.local.seal(RECORD, &*self.local.store.get(&argument(query))?)?.into(),
            )),
            CHANGED if method == Method::POST => {
                let pulls = self.pull_all(vec![argument(query).parse().ok()?]).await;
                let is_complete = pulls.iter().all(|pull| pull.is_complete);
                Some(status(if is_complete { StatusCode::NO_CONTENT } else { StatusCode::BAD_GATEWAY }))
            }
            _ => None,
        }
    }
}
