//! This node's revocations, in memory and in `data_dir`.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use piko_auth::{Claims, Revocation, RevocationList};
use piko_units::unix_time;
use piko_wire::TenantId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::runtime::data_dir::{DataDir, DataDirError, DataFile};
use crate::runtime::recheck::{Recheck, Rechecks};

/// Entries above which the admin command is refused. The whole list has to fit in one peer response.
pub(crate) const MAX_REVOCATIONS: usize = 40_000;
/// Entries accepted from peers. Both sides of a partition may have filled their lists.
const MAX_MERGED: usize = 2 * MAX_REVOCATIONS;

const FILE_NAME: &str = "revocations.json";
const FILE_FORMAT: u32 = 1;

/// Whether a node's revocations would survive its restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Storage {
    Disk,
    /// The node has no `data_dir`.
    Memory,
    /// The file could not be written. The node keeps trying.
    Failed,
}

/// The revocations that this node enforces.
#[derive(Default)]
pub(crate) struct Revocations {
    /// Shared with the guards of all ports.
    list: Arc<ArcSwap<RevocationList>>,
    /// Serializes changes to `list`.
    update: Mutex<()>,
    changes: watch::Sender<()>,
    /// Ends the connections whose access is withdrawn, by a revocation or otherwise.
    pub(crate) rechecks: Arc<Rechecks>,
    file: Option<Arc<Mutex<ListFile>>>,
}

/// The result of a merge.
pub(super) struct Merged {
    /// Whether all entries fit.
    pub(super) is_complete: bool,
    pub(super) recheck: Recheck,
}

/// The result of [`Revocations::add`].
pub(crate) struct Added {
    is_complete: bool,
    has_changed: bool,
}

struct ListFile {
    file: DataFile<Vec<Revocation>>,
    /// The digest of the list that the file holds.
    digest: u128,
    /// Whether the last write failed, so that retries are not logged.
    failing: bool,
}

impl Revocations {
    /// Reads the stored list. Starting without it would admit revoked tokens, so any failure is an error.
    pub(crate) fn load(data_dir: Option<&DataDir>) -> Result<Revocations, DataDirError> {
        let Some(data_dir) = data_dir else { return Ok(Revocations::default()) };
        let file = data_dir.file::<Vec<Revocation>>(FILE_NAME, FILE_FORMAT);
        let list = RevocationList::from_iter(file.read()?.unwrap_or_default());
        let file = Some(Arc::new(Mutex::new(ListFile { file, digest: list.digest(), failing: false })));
        Ok(Revocations { list: Arc::new(ArcSwap::from_pointee(list)), file, ..Revocations::default() })
    }

    /// A handle that follows every change, for a guard.
    pub(crate) fn shared(&self) -> Arc<ArcSwap<RevocationList>> {
        self.list.clone()
    }

    pub(crate) fn current(&self) -> Arc<RevocationList> {
        self.list.load_full()
    }

    /// Completes with the first change after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.changes.subscribe();
        async move { drop(changes.changed().await) }
    }

    /// Whether the token, which acts for `tenant`, is revoked.
    pub(crate) fn revokes(&self, claims: &Claims, tenant: Option<&TenantId>) -> bool {
        self.list.load().revokes(claims, tenant)
    }

    /// Enforces the entries that are valid and not expired, also on open connections.
    pub(super) fn merge(&self, entries: Vec<Revocation>) -> Merged {
        let Added { is_complete, has_changed } = self.add(entries);
        let recheck = if has_changed { self.rechecks.start() } else { Recheck::default() };
        Merged { is_complete, recheck }
    }

    /// Like [`Revocations::merge`], for a caller that starts the recheck itself. The other nodes fetch the entries within
    /// seconds.
    pub(crate) fn add(&self, entries: Vec<Revocation>) -> Added {
        let _update = self.update.lock();
        let before = self.current();
        let now = unix_time().as_secs();
        let mut list = RevocationList::clone(&before);
        let mut dropped = 0_usize;
        for entry in entries.into_iter().filter(|entry| entry.is_valid() && !entry.is_expired(now)) {
            match list.get(&entry) {
                Some(known) if *known == entry => {}
                None if list.count() >= MAX_MERGED => dropped += 1,
                _ => list.insert(entry),
            }
        }
        if dropped > 0 {
            warn!(dropped, "the revocation list is full; rotate the signing key instead");
        }
        let has_changed = list.digest() != before.digest();
        if has_changed {
            self.list.store(Arc::new(list));
            self.changes.send_replace(());
        }
        Added { is_complete: dropped == 0, has_changed }
    }

    pub(super) fn remove_expired(&self) {
        let _update = self.update.lock();
        let list = self.current();
        let now = unix_time().as_secs();
        if list.entries().any(|entry| entry.is_expired(now)) {
            let live = list.entries().filter(|entry| !entry.is_expired(now)).cloned();
            self.list.store(Arc::new(live.collect()));
        }
    }

    /// Whether the file lacks a change, or is being written.
    pub(crate) fn is_unsaved(&self) -> bool {
        let digest = self.current().digest();
        self.file.as_ref().is_some_and(|file| file.try_lock().is_none_or(|file| file.digest != digest))
    }

    /// Writes the list if it differs from the file.
    pub(crate) async fn save(&self) -> Storage {
        let Some(file) = self.file.clone() else { return Storage::Memory };
        // Avoids starting a thread when there is nothing to write.
        if file.try_lock().is_some_and(|file| file.digest == self.current().digest()) {
            return Storage::Disk;
        }
        let list = self.shared();
        let save = tokio::task::spawn_blocking(move || {
            let mut file = file.lock();
            // Loaded under the lock, so that an older list never replaces a newer one.
            file.save(&list.load_full())
        });
        save.await.unwrap_or(Storage::Failed)
    }
}

impl ListFile {
    fn save(&mut self, list: &RevocationList) -> Storage {
        if self.digest == list.digest() {
            return Storage::Disk;
        }
        let result = self.file.write(&list.entries().cloned().collect());
        match (&result, self.failing) {
            (Err(error), false) => error!(%error, "revocations are enforced but not saved; will keep trying"),
            (Ok(()), true) => info!("revocations are saved again"),
            _ => {}
        }
        self.failing = result.is_err();
        if self.failing {
            return Storage::Failed;
        }
        self.digest = list.digest();
        Storage::Disk
    }
}

#[cfg(test)]
mod tests {
    use piko_auth::RevocationKind;

    use super::*;

    fn entry(value: &str, expires_at: Option<u64>) -> Revocation {
        Revocation { expires_at, ..Revocation::new(RevocationKind::Id, value.into(), 1) }
    }

    #[test]
    fn expired_and_invalid_entries_are_not_merged() {
        let revocations = Revocations::default();
        let long = "x".repeat(Revocation::MAX_VALUE_LEN + 1);
        revocations.merge(vec![entry("a", None), entry("b", Some(2)), entry("\n", None), entry(&long, None)]);
        assert_eq!(revocations.current().count(), 1);
    }

    #[tokio::test]
    async fn failed_save_is_retried() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let data_dir = DataDir::open(root.path()).expect("it is writable");
        let load = || Revocations::load(Some(&data_dir)).expect("the file is valid");
        let revocations = load();
        let obstacle = root.path().join("revocations.tmp");
        std::fs::create_dir(&obstacle).expect("it is writable");
        revocations.merge(vec![entry("a", None)]);
        assert_eq!(revocations.save().await, Storage::Failed);
        std::fs::remove_dir(&obstacle).expect("it is writable");
        assert_eq!(revocations.save().await, Storage::Disk);
        assert_eq!(load().current().count(), 1);
    }
}
