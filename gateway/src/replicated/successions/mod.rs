//! The tenant IDs that have changed hands.
//!
//! Routes and claims name only the ID, and a file or a document takes effect node by node. A node that went on with a
//! former owner's entry would connect one owner's clients with the other's agents, so it closes the tenant.

mod lineage;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use async_trait::async_trait;
use piko_wire::{NodeId, TenantId};
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

use self::lineage::Lineages;
use super::anti_entropy::Replica;
use super::anti_entropy::notify::Notifying;
use super::peers::Peers;
use super::revocation::unix_time;
use crate::peer::query::QueryError;
use crate::runtime::data_dir::{DataDir, DataDirError};
use crate::runtime::persistent::Persistent;

const FORMAT: u32 = 1;

pub(crate) struct Successions {
    lineages: Persistent<Lineages>,
    recorded: Notify,
    /// Signaled when a peer has had news.
    pub(crate) learned: Notify,
}

impl Successions {
    pub(crate) fn load(data_dir: Option<&DataDir>) -> Result<Successions, DataDirError> {
        let lineages = Persistent::load(data_dir, "owners.json", FORMAT)?;
        Ok(Successions { lineages, recorded: Notify::new(), learned: Notify::new() })
    }

    /// Takes the fingerprint and the revision of each tenant in a new snapshot.
    pub(crate) fn update<'t>(
        &self,
        tenants: impl Iterator<Item = (&'t TenantId, u64, Option<u64>)>,
        is_lost: impl Fn(&TenantId, Option<u64>) -> bool,
    ) {
        let (mut lineages, now) = (self.lineages.value.lock(), unix_time().as_millis() as u64);
        lineages.delete(is_lost, now);
        for (id, entry, revision) in tenants {
            if lineages.enter(id, entry, revision, now) {
                self.recorded.notify_one();
            }
        }
    }

    /// See [`Lineages::outdated`].
    pub(crate) fn outdated(&self) -> HashSet<TenantId> {
        self.lineages.value.lock().outdated()
    }

    /// When the former owner of each ID was deleted, in Unix milliseconds.
    pub(crate) fn times(&self) -> HashMap<TenantId, u64> {
        self.lineages.value.lock().shared.iter().map(|(id, known)| (id.clone(), known.deleted_at)).collect()
    }

    pub(crate) async fn save(&self) {
        self.lineages.save().await;
    }

    fn encode(&self) -> (Vec<u8>, String) {
        let json = serde_json::to_vec(&self.lineages.value.lock().shared).unwrap_or_default();
        let digest = hex::encode(&Sha256::digest(&json)[..16]);
        (json, digest)
    }
}

#[async_trait]
impl Replica for Successions {
    type Observed = ();

    const PATH: &'static str = "/successions";
    const PULL_TIMEOUT: Duration = Duration::from_secs(5);

    fn digest(&self, _: &NodeId) -> String {
        self.encode().1
    }

    fn export(&self, digest: &str) -> Option<Vec<u8>> {
        let (json, own) = self.encode();
        (own != digest).then_some(json)
    }

    async fn merge(&self, _: &NodeId, export: &[u8], _: &dyn Peers, (): &mut ()) -> Result<(), QueryError> {
        let records = serde_json::from_slice(export).map_err(|_| QueryError::Malformed)?;
        if self.lineages.value.lock().merge(records) {
            self.learned.notify_one();
        }
        Ok(())
    }

    /// The node saves what it has [`Successions::learned`] once it has applied it.
    async fn commit(&self) {}

    fn expire(&self, _: &[NodeId]) -> Vec<NodeId> {
        Vec::new()
    }
}

impl Notifying for Successions {
    fn changed(&self) -> &Notify {
        &self.recorded
    }
}
