//! The revocations and succession records that deleted tenants leave behind. Every node derives them from its own
//! snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use piko_auth::Revocation;
use piko_units::unix_time;
use piko_wire::TenantId;
use sha2::{Digest as _, Sha256};
use tracing::{info, warn};

use super::{Tenants, key_material};
use crate::config::Config;
use crate::dynamic::{Document, Overlay};
use crate::replicated::revocation::{Revocations, Storage};
use crate::replicated::successions::Successions;
use crate::runtime::data_dir::{DataDir, DataDirError};
use crate::runtime::persistent::Persistent;

const FORMAT: u32 = 1;

/// The tenants of a configuration file, each with a hash of its agents' keys if it has its own.
type Configured = BTreeMap<TenantId, Option<String>>;

pub(crate) struct Deletions {
    revocations: Arc<Revocations>,
    /// The tenants of the last configuration file. A file has no tombstones, so only this copy shows a removal.
    configured: Persistent<Configured>,
    pub(crate) successions: Arc<Successions>,
}

impl Deletions {
    pub(crate) fn load(
        data_dir: Option<&DataDir>,
        revocations: Arc<Revocations>,
    ) -> Result<Deletions, DataDirError> {
        Ok(Deletions {
            revocations,
            configured: Persistent::load(data_dir, "tenants.json", FORMAT)?,
            successions: Arc::new(Successions::load(data_dir)?),
        })
    }

    /// Returns the tenants whose agents had different keys in the last run, so that the ID may have a new owner. Call
    /// it before [`Deletions::record`], which forgets the last run.
    pub(crate) fn with_other_keys(&self, file: &Config) -> Vec<TenantId> {
        let now = configured(file);
        let before = self.configured.value.lock();
        let changed =
            before.iter().filter(|(id, keys)| keys.as_ref() != now.get(*id).and_then(Option::as_ref));
        changed.map(|(id, _)| id.clone()).collect()
    }

    /// Revokes the earlier tokens of the tenants that are gone, and updates the successions. Call it before the
    /// snapshot takes effect, since the guards of those tenants disappear with that snapshot. The caller starts the
    /// recheck.
    pub(crate) fn record(&self, tenants: &Tenants, overlay: &Overlay) {
        // Until the document is loaded, a tenant that has left the file may only have moved there.
        let Some(document) = &overlay.document else { return };
        self.revoke_deleted(tenants, overlay.file(), document);

        let known = self.revocations.current();
        let entries = tenants.by_id.iter().map(|(id, tenant)| (id, tenant.fingerprint, tenant.revision));
        self.successions.update(entries, |id, revision| tenants.has_lost(id, revision, &known));
    }

    /// Adds a revocation for each tenant that has left the file or the document, and remembers the file's tenants.
    fn revoke_deleted(&self, tenants: &Tenants, file: &Config, document: &Document) {
        let known = self.revocations.current();
        let has_shared_key = file.proxy.auth.is_enabled() || file.upstream.auth.is_enabled();
        let removal = |id: TenantId, at: u64| has_shared_key.then(|| Revocation::of_removal(id, at));
        let is_gone = |id: &TenantId| !tenants.contains(id);

        let tombstones = document.deleted_tenants().filter(|(id, _)| is_gone(id));
        let left_document = tombstones.filter_map(|(id, revision)| {
            if file.dynamic.store {
                Some(Revocation::of_deletion(id, revision))
            } else {
                // A revision is in Unix milliseconds, and a removal is in seconds.
                removal(id, revision / 1000)
            }
        });
        let before = std::mem::replace(&mut *self.configured.value.lock(), configured(file));
        let left_file =
            before.into_keys().filter(is_gone).filter_map(|id| removal(id, unix_time().as_secs()));

        let is_new =
            |entry: &Revocation| known.get(entry).is_none_or(|known| known.revoked_at < entry.revoked_at);
        // A removal must take effect even if an earlier one was undone within the same second.
        let left_file = left_file.map(|entry| Revocation {
            blocked_at: known.get(&entry).and_then(|known| known.lifted_at),
            ..entry
        });
        let entries: Vec<_> = left_document.filter(is_new).chain(left_file).collect();
        for tenant in entries.iter().filter_map(Revocation::deleted_tenant) {
            info!(%tenant, "refusing the earlier tokens of a deleted tenant");
        }
        if !entries.is_empty() {
            self.revocations.add(entries);
        }
    }

    /// Warns about each removed tenant that is back while its earlier tokens are still refused. It may have been
    /// missing only by mistake.
    pub(crate) fn warn_of_returned(&self, tenants: &Tenants, previous: &Tenants) {
        let known = self.revocations.current();
        let added = tenants.by_id.keys().filter(|id| !previous.by_id.contains_key(*id));
        for tenant in added {
            let removal = Revocation::of_removal(tenant.clone(), 0);
            if known.get(&removal).is_some_and(|entry| !entry.is_undone()) {
                warn!(%tenant, "a removed tenant is back, but its earlier tokens of the shared key stay refused; \
                     if it is the same tenant, run `piko token revoke --tenant {tenant} --lift`");
            }
        }
    }

    /// Saves the revocations, and only then the tenants and the successions. In the other order, a crash could forget a
    /// deleted tenant before its revocation is on disk.
    pub(crate) async fn save(&self) {
        if let Storage::Disk = self.revocations.save().await {
            tokio::join!(self.configured.save(), self.successions.save());
        }
    }
}

fn configured(file: &Config) -> Configured {
    let hash = |auth| hex::encode(&Sha256::digest(key_material(auth).to_string())[..16]);
    let with_keys = file.upstream.tenants().map(|(id, auth)| (id, Some(hash(auth))));
    file.proxy.tenants().map(|(id, _)| (id, None)).chain(with_keys).collect()
}
