//! Replication of revocations.
//!
//! ```text
//! POST /piko/v1/node/revoked?ENTRY   → the peer's storage state; ENTRY is percent-encoded JSON
//! GET  /piko/v1/node/revoked?DIGEST  → 204 if the peer's list has that digest, else the list
//! ```
//! The node that takes a command pushes it to every other. Like admin commands, revocations cross only links that are
//! authenticated with the cluster secret.

use std::time::Duration;

use async_trait::async_trait;
use http::{Method, Response, StatusCode};
use piko_auth::Revocation;
use piko_wire::NodeId;
use serde::Serialize;
use tracing::warn;

use super::store::{Revocations, Storage};
use crate::peer::query::{QueryError, QueryResponse};
use crate::replicated::anti_entropy::{FANOUT, PeerResponse, Replica, Replicator, argument, status};
use crate::replicated::peers::Peers;

/// The result of a revocation on one node: either `storage` or `error`.
#[derive(Serialize)]
pub(crate) struct NodeResult {
    id: NodeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<Storage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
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
    /// Enforces a revocation here and on every active node. This node's result comes first.
    pub(crate) async fn revoke(&self, entry: &Revocation) -> Vec<NodeResult> {
        Revocations::merge(&self.local, vec![entry.clone()]);
        let json = serde_json::to_string(entry).unwrap_or_default();
        let (storage, responses) = tokio::join!(self.local.save(), self.announce(Revocations::PATH, &json));
        let mut results = vec![NodeResult { id: self.peers.local_id(), storage: Some(storage), error: None }];
        for (id, response) in responses {
            let result = match response {
                Err(error) if !self.is_enabled => Err(format!("{error}, or revoke on each node")),
                response => response.and_then(|response| confirmation(&response)),
            };
            if let Err(error) = &result {
                warn!(node.id = %id, %error, "a node did not confirm a revocation");
            }
            results.push(NodeResult { id, storage: result.as_ref().ok().copied(), error: result.err() });
        }
        results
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
        let Ok(entry) = serde_json::from_str(json) else { return status(StatusCode::BAD_REQUEST) };
        if !Revocations::merge(&self.local, vec![entry]) {
            return status(StatusCode::CONFLICT);
        }
        Response::new(serde_json::to_vec(&self.local.save().await).unwrap_or_default().into())
    }
}

fn confirmation(response: &QueryResponse) -> Result<Storage, String> {
    match response.status {
        StatusCode::OK => serde_json::from_slice(&response.body).map_err(|_| "malformed response".into()),
        StatusCode::NOT_FOUND => Err("its version does not support revocation; upgrade it".into()),
        StatusCode::CONFLICT => Err("its revocation list is full".into()),
        status => Err(format!("responded with {status}")),
    }
}
