//! The restore of an export: its revocations, then its entries, and last the tokens of tenants that were deleted since.
//! In this order, no token is valid while its guards are missing.

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;
use tracing::info;

use crate::dynamic::{Document, Dynamic, Edits, WriteError, WriteOptions, Written};
use crate::replicated::Replicator;
use crate::replicated::revocation::Revocations;

pub(super) struct Export {
    pub(super) tenants: Vec<TenantId>,
    pub(super) revocations: Vec<Revocation>,
}

impl Export {
    pub(super) async fn restore(
        mut self,
        dynamic: &Dynamic,
        cluster: &Replicator<Revocations>,
        edit: impl Fn(&Document) -> Result<Edits, WriteError>,
        dry_run: bool,
    ) -> Result<Written, WriteError> {
        let options = WriteOptions { dry_run, is_restore: true };
        self.revocations.retain(|entry| !entry.is_undone());
        let (count, mut warnings) = (self.revocations.len(), Vec::new());
        if count > 0 && !dry_run {
            // Revocations cannot be undone, so check the entries first.
            dynamic.write(&edit, WriteOptions { dry_run: true, ..options }).await?;
            info!(count, "revocations restored by admin command");
            let known = cluster.local.current();
            let added = self.revocations.iter().map(|entry| without_lift(entry, &known)).collect();
            let refused = |error| WriteError::Store(format!("{error}, so no entry was written"));
            warnings = cluster.restore(added).await.map_err(refused)?;
        }
        let mut written = dynamic.write(&edit, options).await?;
        written.revocations = (count > 0).then_some(count);

        let undone = self.later_deletions(&cluster.local.current());
        let mut tenants: Vec<_> = undone.iter().filter_map(Revocation::deleted_tenant).collect();
        tenants.dedup();
        written.warnings.extend(tenants.iter().map(|id| {
            format!("this undoes the deletion of tenants/{id}: its earlier tokens are valid again")
        }));
        if !undone.is_empty() && !dry_run {
            info!(tenants = tenants.len(), "deletions undone by admin command");
            warnings.extend(cluster.restore(undone).await.unwrap_or_else(|error| vec![error]));
        }
        written.warnings.extend(warnings);
        Ok(written)
    }

    /// The entries that undo the deletions of its tenants that it does not list.
    fn later_deletions(self, known: &RevocationList) -> Vec<Revocation> {
        let listed = RevocationList::from_iter(self.revocations);
        let all = self.tenants.iter().flat_map(|id| known.deletions(id));
        all.filter(|entry| listed.get(entry).is_none()).map(Revocation::undone).collect()
    }
}

/// An export lifts no block, and repeats a deletion that was undone after it.
fn without_lift(entry: &Revocation, known: &RevocationList) -> Revocation {
    match known.get(entry) {
        Some(known) if known.is_undone() => known.redone(),
        Some(_) if !entry.is_blocked() => Revocation { blocked_at: None, lifted_at: None, ..entry.clone() },
        _ => entry.clone(),
    }
}
