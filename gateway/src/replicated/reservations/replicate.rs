//! Replication of agents' reservations.
//!
//! ```text
//! POST /piko/v1/node/claims?NODE     → 204; that node's reservations have changed
//! GET  /piko/v1/node/claims?VERSION  → 204 if the peer's own reservations have that version, else the version and the list
//! ```
//! Each node is the only source of its own reservations, so a pulled list replaces the previous one.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, StatusCode};
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{Record, Reservations};
use crate::peer::query::QueryError;
use crate::replicated::anti_entropy::{PeerResponse, ROUND_INTERVAL, Replica, Replicator, argument, status};
use crate::replicated::peers::Peers;

#[derive(Serialize, Deserialize)]
struct Export {
    version: u64,
    claims: Vec<Record>,
}

#[async_trait]
impl Replica for Reservations {
    type Observed = ();

    const PATH: &'static str = "/claims";
    const PULL_TIMEOUT: Duration = Duration::from_secs(2);
    const IS_COMMUTATIVE: bool = false;

    fn digest(&self, peer: &NodeId) -> String {
        self.version_of(peer).to_string()
    }

    fn export(&self, digest: &str) -> Option<Vec<u8>> {
        let (version, claims) = Reservations::export(self, digest.parse().ok())?;
        serde_json::to_vec(&Export { version, claims }).ok()
    }

    async fn merge(
        &self,
        peer: &NodeId,
        export: &[u8],
        _: &dyn Peers,
        (): &mut (),
    ) -> Result<(), QueryError> {
        let Export { version, claims } = serde_json::from_slice(export).map_err(|_| QueryError::Malformed)?;
        self.import(peer.clone(), version, claims);
        Ok(())
    }

    async fn commit(&self) {
        self.refresh();
    }

    fn expire(&self, active: &[NodeId]) -> Vec<NodeId> {
        Reservations::expire(self, active, Instant::now())
    }
}

impl Replicator<Reservations> {
    /// Notifies the other nodes of each change of this node's reservations, until stopped.
    pub(crate) async fn announce_changes(self: Arc<Self>, stop: CancellationToken) {
        while stop.run_until_cancelled(self.announce_change()).await.is_some() {}
    }

    async fn announce_change(&self) {
        self.local.changed.notified().await;
        self.local.refresh();
        for (node, response) in self.announce(Reservations::PATH, self.peers.local_id().as_str()).await {
            if let Err(error) = response {
                debug!(node.id = %node, %error, "failed to notify a node of changed reservations");
            }
        }
        sleep(ROUND_INTERVAL).await;
    }

    /// Handles another node's notification or pull. Returns `None` for any other peer request.
    pub(crate) fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<PeerResponse> {
        if path != Reservations::PATH {
            return None;
        }
        if method != Method::POST {
            return Some(self.serve_pull(&argument(query)));
        }
        self.schedule(argument(query).parse().ok().filter(|node| self.peers.knows(node)));
        Some(status(StatusCode::NO_CONTENT))
    }
}
