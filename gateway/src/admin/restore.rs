//! The restore of an export: its revocations, then its entries, and last the tokens of tenants that were deleted since.
//! In this order, no token is valid while its guards are missing.

use std::collections::HashSet;
use std::time::Duration;

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;
use tokio::time::sleep;
use tracing::info;

use crate::dynamic::{Document, Dynamic, Edits, WriteError, WriteOptions, Written};
use crate::replicated::Replicator;
use crate::replicated::revocation::{Revocations, unix_time};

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
        self.revocations.retain(|entry| !entry.is_void());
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

        let undone = self.undo_later_deletions(&cluster.local.current(), &mut written);
        if !undone.is_empty() && !dry_run {
            let has_successor = !undone.iter().all(Revocation::is_void);
            info!(count = undone.len(), "deletions undone by admin command");
            warnings.extend(cluster.restore(undone).await.unwrap_or_else(|error| vec![error]));
            if has_successor {
                // `iat` has whole seconds, and the next token must be valid.
                sleep(Duration::from_secs(1)).await;
            }
        }
        written.warnings.extend(warnings);
        Ok(written)
    }

    /// The entries that undo the deletions of its tenants that it does not list.
    fn undo_later_deletions(self, known: &RevocationList, written: &mut Written) -> Vec<Revocation> {
        let (listed, mut undone) = (RevocationList::from_iter(self.revocations), Vec::new());
        let created = written.changes.iter().filter(|change| change.action == "created");
        let created: HashSet<_> = created.filter_map(|change| change.entry.tenant_id()).collect();
        for id in &self.tenants {
            let later: Vec<_> = known
                .deletions(id)
                .filter(|entry| listed.get(entry).is_none_or(Revocation::is_undone))
                .collect();
            let mut warning =
                format!("this undoes the deletion of tenants/{id}: its earlier tokens are valid again");
            match later[..] {
                [] => continue,
                [only] if created.contains(id) => undone.push(only.undone()),
                // Two customers must not end up as one tenant.
                _ => {
                    undone
                        .extend(later.iter().map(|entry| entry.undone_with_successor(unix_time().as_secs())));
                    warning +=
                        ". Another tenant has had its ID since, so the tokens from that time are refused";
                }
            }
            written.warnings.push(warning);
        }
        undone
    }
}

/// An export lifts no block, and repeats a deletion that was undone after it.
fn without_lift(entry: &Revocation, known: &RevocationList) -> Revocation {
    match known.get(entry) {
        _ if entry.is_undone() => entry.clone(),
        Some(known) if known.is_undone() => known.redone(),
        Some(_) if !entry.is_blocked() => Revocation { blocked_at: None, lifted_at: None, ..entry.clone() },
        _ => entry.clone(),
    }
}
