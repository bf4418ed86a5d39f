//! The restore of an export: its revocations, then its entries, and last the tokens of tenants that were deleted since.
//! In this order, no token is valid while its guards are missing.
//!
//! A tenant's ID may have had another owner since the export. Two customers must not end up as one tenant, so the
//! restore refuses that owner's tokens, replaces its keys and closes its entries, even without pruning.

mod export;
mod plan;

use std::time::Duration;

use piko_auth::Revocation;
use piko_units::unix_time;
use piko_wire::TenantId;
use tokio::time::sleep;
use tracing::info;

use crate::dynamic::{
    Document, Dynamic, Edits, WriteError, WriteOptions, Written, close_inherited, close_orphans, is_in_file,
};
use crate::replicated::Replicator;
use crate::replicated::revocation::Revocations;
pub(crate) use export::Export;
use plan::Plan;

impl Export {
    pub(crate) async fn restore(
        self,
        dynamic: &Dynamic,
        cluster: &Replicator<Revocations>,
        edit: impl Fn(&Document) -> Result<Edits, WriteError>,
        dry_run: bool,
    ) -> Result<Written, WriteError> {
        let options = WriteOptions { dry_run, is_restore: true };
        let check = WriteOptions { dry_run: true, ..options };
        // Reading the store also records the deletions that this node has missed.
        let current = dynamic.write(|_| Ok(Edits::new()), check).await?.document;
        let known = cluster.local.current();
        let mut edits = edit(&current)?;
        let Plan { revoke, undo, undo_with_successor, settle, replaced, reused, mut warnings } =
            self.plan(&current, &known);
        let running = dynamic.overlay();
        let has_successor = |id: &TenantId, is_stored: bool| {
            let unknown = self.revocations.deletions(id).filter(|entry| known.get(entry).is_none());
            // No export has a tenant of the file, so the entries may be its own unless the ID came from the store.
            known.former_owners(id).chain(unknown).any(|entry| {
                is_stored
                    || !entry.is_removal() && !self.tenants.contains_key(id) && is_in_file(id, running.file())
            })
        };
        let dropped = close_orphans(&mut edits, &current, has_successor).into_iter();
        warnings.extend(
            dropped.map(|key| format!("{key} is not restored: the export has that of a deleted tenant")),
        );
        let edit = |document: &Document| {
            let mut edits = edit(document)?;
            for (id, (key, json)) in &self.tenants {
                if replaced.contains(id) {
                    if document.tenant_revision(id) != current.tenant_revision(id) {
                        return Err(WriteError::Store(format!("{key} was changed during the restore")));
                    }
                    edits.insert(key.clone(), json.clone());
                } else if current.get(key).is_none()
                    && document.get(key).is_some()
                    && known.deleted_at(id).is_some()
                {
                    return Err(WriteError::Store(format!("{key} was created during the restore")));
                }
            }
            close_orphans(&mut edits, document, has_successor);
            close_inherited(&mut edits, document, &reused);
            Ok(edits)
        };
        let halfway = |error: WriteError| match error {
            WriteError::Store(message) if !replaced.is_empty() && !dry_run => {
                let ids = replaced.iter().map(TenantId::as_str).collect::<Vec<_>>().join(", ");
                WriteError::Store(format!(
                    "{message}; the tokens of {ids} are refused until a restore completes"
                ))
            }
            error => error,
        };
        let count = self.revocations.count();
        if !revoke.is_empty() && !dry_run {
            // Revocations cannot be undone, so check the entries first.
            dynamic.write(&edit, check).await?;
            info!(count, "revocations restored by admin command");
            let refused = |error| WriteError::Store(format!("{error}, so no entry was written"));
            warnings.extend(cluster.restore(revoke).await.map_err(refused).map_err(halfway)?);
        }
        let mut written = dynamic.write(&edit, options).await.map_err(halfway)?;
        written.revocations = (count > 0).then_some(count);

        let now = unix_time().as_secs();
        let mut undone: Vec<_> = undo.iter().map(Revocation::undone).collect();
        undone.extend(undo_with_successor.iter().map(|entry| entry.undone_with_successor(now)));
        undone.extend(settle.iter().map(Revocation::settled));
        if !undone.is_empty() && !dry_run {
            info!(count = undone.len(), "deletions undone by admin command");
            warnings.extend(cluster.restore(undone).await.unwrap_or_else(|error| vec![error]));
        }
        if !replaced.is_empty() && !dry_run {
            // `iat` has whole seconds, and the next token must be valid.
            sleep(Duration::from_secs(1)).await;
        }
        warnings.dedup();
        written.warnings.extend(warnings);
        Ok(written)
    }
}
