//! Replication of agents' reservations.
//!
//! ```text
//! POST /piko/v1/node/claims?NODE     → 204; that node's reservations have changed
//! GET  /piko/v1/node/claims?VERSION  → 204 if the peer's own reservations have that version, else the version and the list
//! ```
//! Each node is the only source of its own reservations, so a pulled list replaces the previous one.

use std::time::Duration;

use async_trait::async_trait;
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Record, Reservations};
use crate::peer::query::QueryError;
use crate::replicated::anti_entropy::Replica;
use crate::replicated::anti_entropy::notify::Notifying;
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

impl Notifying for Reservations {
    fn changed(&self) -> &Notify {
        &self.changed
    }
}
