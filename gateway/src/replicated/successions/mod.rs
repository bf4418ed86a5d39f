//! The tenant IDs that have changed hands.
//!
//! Routes and claims name only the ID, and a file or a document takes effect node by node. A node that went on with a
//! former owner's entry would connect one owner's clients with the other's agents, so it closes the tenant for as long
//! as another node has the successor. Nodes that agree close nothing, whatever they have seen before.

mod lineage;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use piko_units::unix_millis;
use piko_wire::{NodeId, TenantId};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::lineage::{Lineages, Succession};
use super::anti_entropy::Replica;
use super::anti_entropy::notify::Notifying;
use super::peers::Peers;
use crate::peer::query::QueryError;
use crate::runtime::data_dir::{DataDir, DataDirError};
use crate::runtime::persistent::Persistent;

const FORMAT: u32 = 1;
/// How long a node that is gone still counts as having its successors. Their claims outlast it, and it may return.
const PEER_RETENTION: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
struct Export {
    records: BTreeMap<TenantId, Succession>,
    held: BTreeSet<TenantId>,
}

struct Peer {
    digest: String,
    last_active: Instant,
}

pub(crate) struct Successions {
    lineages: Persistent<Lineages>,
    peers: Mutex<HashMap<NodeId, Peer>>,
    recorded: Notify,
    /// Signaled when a peer has had news.
    pub(crate) learned: Notify,
}

impl Successions {
    pub(crate) fn load(data_dir: Option<&DataDir>) -> Result<Successions, DataDirError> {
        let lineages = Persistent::<Lineages>::load(data_dir, "owners.json", FORMAT)?;
        let saved = |id: &NodeId| (id.clone(), Peer { digest: String::new(), last_active: Instant::now() });
        let peers = Mutex::new(lineages.value.lock().held_by.keys().map(saved).collect());
        Ok(Successions { lineages, peers, recorded: Notify::new(), learned: Notify::new() })
    }

    /// Takes the fingerprint and the revision of each tenant in a new snapshot.
    pub(crate) fn update<'t>(
        &self,
        tenants: impl Iterator<Item = (&'t TenantId, u64, Option<u64>)>,
        is_lost: impl Fn(&TenantId, Option<u64>) -> bool,
    ) {
        let now = unix_millis();
        self.edit(|lineages| {
            lineages.delete(is_lost, now);
            for (id, entry, revision) in tenants {
                lineages.enter(id, entry, revision, now);
            }
        });
    }

    fn edit(&self, edit: impl FnOnce(&mut Lineages)) {
        let mut lineages = self.lineages.value.lock();
        let before = (lineages.shared.clone(), lineages.held());
        edit(&mut lineages);
        if before.0 != lineages.shared || before.1 != lineages.held() {
            self.recorded.notify_one();
        }
    }

    /// The IDs for which this node has a former owner, and another has the successor.
    pub(crate) fn outdated(&self) -> HashSet<TenantId> {
        let lineages = self.lineages.value.lock();
        let mut outdated = lineages.outdated();
        outdated.retain(|id| lineages.held_by.values().any(|held| held.contains(id)));
        outdated
    }

    /// When the former owner of each ID was deleted, in Unix milliseconds.
    pub(crate) fn times(&self) -> HashMap<TenantId, u64> {
        self.lineages.value.lock().shared.iter().map(|(id, known)| (id.clone(), known.deleted_at)).collect()
    }

    pub(crate) async fn save(&self) {
        self.lineages.save().await;
    }
}

fn digest_of(export: &[u8]) -> String {
    hex::encode(&Sha256::digest(export)[..16])
}

#[async_trait]
impl Replica for Successions {
    type Observed = ();

    const PATH: &'static str = "/successions";
    const PULL_TIMEOUT: Duration = Duration::from_secs(5);
    const IS_COMMUTATIVE: bool = false;

    fn digest(&self, peer: &NodeId) -> String {
        self.peers.lock().get(peer).map(|peer| peer.digest.clone()).unwrap_or_default()
    }

    fn export(&self, digest: &str) -> Option<Vec<u8>> {
        let lineages = self.lineages.value.lock();
        let export = serde_json::to_vec(&Export { records: lineages.shared.clone(), held: lineages.held() });
        export.ok().filter(|export| digest_of(export) != digest)
    }

    async fn merge(
        &self,
        peer: &NodeId,
        export: &[u8],
        _: &dyn Peers,
        (): &mut (),
    ) -> Result<(), QueryError> {
        let Export { records, mut held } =
            serde_json::from_slice(export).map_err(|_| QueryError::Malformed)?;
        self.edit(|lineages| {
            lineages.merge(records);
            held.retain(|id| lineages.shared.contains_key(id));
            lineages.held_by.insert(peer.clone(), held);
            lineages.held_by.retain(|_, held| !held.is_empty());
        });
        self.peers
            .lock()
            .insert(peer.clone(), Peer { digest: digest_of(export), last_active: Instant::now() });
        self.learned.notify_one();
        Ok(())
    }

    /// The node saves what it has [`Successions::learned`] once it has applied it.
    async fn commit(&self) {}

    fn expire(&self, active: &[NodeId]) -> Vec<NodeId> {
        let mut peers = self.peers.lock();
        for (id, peer) in peers.iter_mut() {
            if active.contains(id) {
                peer.last_active = Instant::now();
            }
        }
        for (id, _) in peers.extract_if(|_, peer| peer.last_active.elapsed() > PEER_RETENTION) {
            self.lineages.value.lock().held_by.remove(&id);
            self.learned.notify_one();
        }
        Vec::new()
    }
}

impl Notifying for Successions {
    fn changed(&self) -> &Notify {
        &self.recorded
    }
}
