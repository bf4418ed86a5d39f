//! Replication of revocations.
//!
//! ```text
//! POST /piko/v1/node/revoked?ENTRY   → the peer's confirmation; ENTRY is percent-encoded JSON
//! POST /piko/v1/node/revoked?"NODE"  → 204 once the peer has pulled that node's list
//! GET  /piko/v1/node/revoked?DIGEST  → 204 if the peer's list has that digest, else the list
//! ```
//! The node that takes a command pushes it to every other. Like admin commands, revocations cross only links that are
//! authenticated with the cluster secret.

use std::time::Duration;

use async_trait::async_trait;
use http::{Method, Response, StatusCode};
use piko_auth::Revocation;
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::store::{Revocations, Storage};
use crate::peer::query::{QueryError, QueryResponse};
use crate::replicated::anti_entropy::{FANOUT, PeerResponse, Replica, Replicator, argument, status};
use crate::replicated::peers::Peers;
use crate::runtime::recheck::Closed;

/// The result of a revocation on one node: either `storage` or `error`.
#[derive(Serialize)]
pub(crate) struct NodeResult {
    id: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<Storage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    closed: Option<Closed>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Push {
    #[serde(flatten)]
    entry: Revocation,
    /// Whether the sender reads [`Confirmation::Report`].
    #[serde(default)]
    report: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Confirmation {
    Report {
        storage: Storage,
        closed: Closed,
    },
    /// From or to 0.4.0 and earlier.
    Stored(Storage),
}

impl NodeResult {
    fn new(id: NodeId, result: Result<Confirmation, String>) -> NodeResult {
        let (storage, closed, error) = match result {
            Ok(Confirmation::Report { storage, closed }) => (Some(storage), Some(closed), None),
            Ok(Confirmation::Stored(storage)) => (Some(storage), None, None),
            Err(error) => (None, None, Some(error)),
        };
        NodeResult { id, storage, closed, error }
    }
}

#[async_trait]
impl Replica for Revocations {
    type Observed = ();

    const PATH: &'static str = "/revoked";
    // Each pull may return the whole list.
    const PULL_TIMEOUT: Duration = Duration::from_secs(20);
    const CONCURRENCY: usize = FANOUT;

    fn digest(&self, _: &NodeId) -> String {
        format!("{:x}", self.current().digest())
    }

    fn export(&self, digest: &str) -> Option<Vec<u8>> {
        let list =
            Some(self.current()).filter(|list| u128::from_str_radix(digest, 16) != Ok(list.digest()))?;
        serde_json::to_vec(&list.entries().collect::<Vec<_>>()).ok()
    }

    async fn merge(&self, _: &NodeId, export: &[u8], _: &dyn Peers, (): &mut ()) -> Result<(), QueryError> {
        Revocations::merge(self, serde_json::from_slice(export).map_err(|_| QueryError::Malformed)?);
        // At once, since another pull of this round may stall.
        self.save().await;
        Ok(())
    }

    async fn commit(&self) {
        self.save().await;
    }

    fn expire(&self, _: &[NodeId]) -> Vec<NodeId> {
        self.remove_expired();
        Vec::new()
    }
}

impl Replicator<Revocations> {
    /// Enforces a revocation here and on every other node. This node's result comes first.
    pub(crate) async fn revoke(&self, entry: &Revocation) -> Vec<NodeResult> {
        let merged = Revocations::merge(&self.local, vec![entry.clone()]);
        let json = serde_json::to_string(&Push { entry: entry.clone(), report: true }).unwrap_or_default();
        let (storage, closed, responses) =
            tokio::join!(self.local.save(), merged.recheck.closed(), self.announce(Revocations::PATH, &json));
        let mut results =
            vec![NodeResult::new(self.peers.local_id(), Ok(Confirmation::Report { storage, closed }))];
        for (id, response) in responses {
            let result = match response {
                Err(error) if !self.is_enabled => Err(format!("{error}, or revoke on each node")),
                response => response.and_then(|response| confirmation(&response, entry)),
            };
            if let Err(error) = &result {
                warn!(node.id = %id, %error, "a node did not confirm a revocation");
            }
            results.push(NodeResult::new(id, result));
        }
        results
    }

    /// Adds the entries of a backup here and on every active node. Returns warnings about the nodes that cannot confirm it.
    pub(crate) async fn restore(&self, entries: Vec<Revocation>) -> Result<Vec<String>, String> {
        let is_complete = Revocations::merge(&self.local, entries).is_complete;
        if !is_complete || self.local.save().await == Storage::Failed {
            return Err("this node could not store the revocations; see its log".into());
        }
        let own = serde_json::json!(self.peers.local_id()).to_string();
        let mut warnings = Vec::new();
        for (id, response) in self.announce(Revocations::PATH, &own).await {
            match response.map(|response| response.status) {
                Ok(StatusCode::NO_CONTENT) => {}
                Ok(StatusCode::BAD_REQUEST) => {
                    warnings.push(format!("node {id} learns revocations late, and no blocks; upgrade it"))
                }
                // A node that has crashed must not block a restore until it is forgotten.
                Err(error) if !self.is_enabled || !self.peers.active().contains(&id) => {
                    warnings.push(format!("node {id} lacks the revocations: {error}"))
                }
                _ => {
                    return Err(format!("node {id} did not confirm the revocations"));
                }
            }
        }
        Ok(warnings)
    }

    /// Handles another node's push or pull. Returns `None` for any other peer request.
    pub(crate) async fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<PeerResponse> {
        if path != Revocations::PATH {
            return None;
        }
        Some(match *method {
            _ if !self.is_enabled => status(StatusCode::FORBIDDEN),
            Method::POST => self.handle_push(&argument(query)).await,
            _ => self.serve_pull(&argument(query)),
        })
    }

    async fn handle_push(&self, json: &str) -> PeerResponse {
        if let Ok(node) = serde_json::from_str::<NodeId>(json) {
            let is_pulled = self.pull_all(vec![node]).await.iter().any(|pull| pull.is_complete);
            return status(if is_pulled { StatusCode::NO_CONTENT } else { StatusCode::BAD_GATEWAY });
        }
        let Ok(Push { entry, report }) = serde_json::from_str(json) else {
            return status(StatusCode::BAD_REQUEST);
        };
        let merged = Revocations::merge(&self.local, vec![entry]);
        if !merged.is_complete {
            return status(StatusCode::CONFLICT);
        }
        let (storage, closed) = tokio::join!(self.local.save(), merged.recheck.closed());
        let confirmation =
            if report { Confirmation::Report { storage, closed } } else { Confirmation::Stored(storage) };
        Response::new(serde_json::to_vec(&confirmation).unwrap_or_default().into())
    }
}

fn confirmation(response: &QueryResponse, entry: &Revocation) -> Result<Confirmation, String> {
    match response.status {
        StatusCode::OK => match serde_json::from_slice(&response.body) {
            Ok(Confirmation::Stored(_)) if entry.is_whole_tenant() => {
                Err("its version cannot revoke a whole tenant, and accepts its tokens; upgrade it".into())
            }
            Ok(Confirmation::Stored(_)) if entry.is_blocked() => {
                Err("its version cannot block, and accepts new tokens; upgrade it".into())
            }
            result => result.map_err(|_| "malformed response".into()),
        },
        StatusCode::NOT_FOUND => Err("its version does not support revocation; upgrade it".into()),
        StatusCode::CONFLICT => Err("its revocation list is full".into()),
        status => Err(format!("responded with {status}")),
    }
}
