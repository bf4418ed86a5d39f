//! The restore of an export: its revocations, then its entries, and last the tokens of tenants that were deleted since.
//! In this order, no token is valid while its guards are missing.
//!
//! A tenant's ID may have had another owner since the export. Two customers must not end up as one tenant, so the
//! restore removes that owner's tokens, keys and entries, even without pruning.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;
use tokio::time::sleep;
use tracing::info;

use crate::dynamic::{Document, Dynamic, Edits, EntryKey, WriteError, WriteOptions, Written};
use crate::replicated::Replicator;
use crate::replicated::revocation::{Revocations, unix_time};

pub(super) struct Export {
    tenants: BTreeMap<TenantId, (EntryKey, Option<Arc<str>>)>,
    revocations: RevocationList,
}

/// The revocations that take effect before the entries do.
#[derive(Default)]
struct Additions {
    entries: Vec<Revocation>,
    /// The IDs that an earlier restore has given to another owner.
    replaced: BTreeSet<TenantId>,
    warnings: Vec<String>,
}

impl Export {
    pub(super) fn new(entries: &Edits, revocations: Vec<Revocation>) -> Export {
        let tenants =
            entries.iter().filter_map(|(key, json)| Some((key.tenant_id()?, (key.clone(), json.clone()))));
        Export {
            tenants: tenants.collect(),
            revocations: revocations.into_iter().filter(|entry| !entry.is_void()).collect(),
        }
    }

    pub(super) async fn restore(
        self,
        dynamic: &Dynamic,
        cluster: &Replicator<Revocations>,
        edit: impl Fn(&Document) -> Result<Edits, WriteError>,
        dry_run: bool,
    ) -> Result<Written, WriteError> {
        let options = WriteOptions { dry_run, is_restore: true };
        let Additions { entries, replaced, mut warnings } = self.additions(&cluster.local.current());
        let edit = |document: &Document| {
            let mut edits = edit(document)?;
            self.remove_other_owners(&mut edits, document, &replaced, &cluster.local.current());
            Ok(edits)
        };
        let count = self.revocations.count();
        if !entries.is_empty() && !dry_run {
            // Revocations cannot be undone, so check the entries first.
            dynamic.write(&edit, WriteOptions { dry_run: true, ..options }).await?;
            info!(count, "revocations restored by admin command");
            let refused = |error| WriteError::Store(format!("{error}, so no entry was written"));
            warnings.extend(cluster.restore(entries).await.map_err(refused)?);
        }
        let mut written = dynamic.write(&edit, options).await?;
        written.revocations = (count > 0).then_some(count);

        let undone = self.undo_later_deletions(&cluster.local.current(), &mut written);
        let has_other_owner = !replaced.is_empty() || !undone.iter().all(Revocation::is_void);
        if !undone.is_empty() && !dry_run {
            info!(count = undone.len(), "deletions undone by admin command");
            warnings.extend(cluster.restore(undone).await.unwrap_or_else(|error| vec![error]));
        }
        if has_other_owner && !dry_run {
            // `iat` has whole seconds, and the next token must be valid.
            sleep(Duration::from_secs(1)).await;
        }
        written.warnings.extend(warnings);
        Ok(written)
    }

    /// An export lifts no block. It repeats a deletion that was undone after it only if it has the successor.
    fn additions(&self, known: &RevocationList) -> Additions {
        let mut all = Additions::default();
        for entry in self.revocations.entries() {
            match known.get(entry) {
                _ if entry.is_undone() => all.entries.push(entry.clone()),
                Some(known) if known.is_undone() => {
                    let Some(id) = known.deleted_tenant().filter(|id| self.tenants.contains_key(id)) else {
                        continue;
                    };
                    let interim = known.interim(unix_time().as_secs());
                    all.replaced.extend(interim.as_ref().map(|_| id.clone()));
                    all.entries.extend(interim.into_iter().chain([known.redone()]));
                    all.warnings.push(format!(
                        "this repeats a deletion of tenants/{id} that was undone: the deleted tenant's tokens are refused"
                    ));
                }
                Some(_) if !entry.is_blocked() => {
                    all.entries.push(Revocation { blocked_at: None, lifted_at: None, ..entry.clone() });
                }
                _ => all.entries.push(entry.clone()),
            }
        }
        all
    }

    /// Makes the tenants whose ID has had another owner equal to those of the export.
    fn remove_other_owners(
        &self,
        edits: &mut Edits,
        document: &Document,
        replaced: &BTreeSet<TenantId>,
        known: &RevocationList,
    ) {
        let mut ids = HashSet::new();
        for (id, (key, json)) in &self.tenants {
            // If it is missing, one deletion is its own.
            let own = usize::from(document.get(key).is_none());
            if replaced.contains(id) || self.later_deletions(id, known).len() > own {
                edits.insert(key.clone(), json.clone());
                ids.insert(id.as_str());
            }
        }
        for (key, _) in document.entries().take_while(|_| !ids.is_empty()) {
            if key.name().split_once('/').is_some_and(|(id, _)| ids.contains(id)) {
                edits.entry(key.clone()).or_default();
            }
        }
    }

    /// The deletions of one of its tenants that it does not list.
    fn later_deletions<'k>(&self, id: &TenantId, known: &'k RevocationList) -> Vec<&'k Revocation> {
        known
            .deletions(id)
            .filter(|entry| self.revocations.get(entry).is_none_or(Revocation::is_undone))
            .collect()
    }

    /// The entries that undo those deletions.
    fn undo_later_deletions(&self, known: &RevocationList, written: &mut Written) -> Vec<Revocation> {
        let created = written.changes.iter().filter(|change| change.action == "created");
        let created: HashSet<_> = created.filter_map(|change| change.entry.tenant_id()).collect();
        let mut undone = Vec::new();
        for id in self.tenants.keys() {
            let later = self.later_deletions(id, known);
            let mut warning =
                format!("this undoes the deletion of tenants/{id}: its earlier tokens are valid again");
            match later[..] {
                [] => continue,
                [only] if created.contains(id) => undone.push(only.undone()),
                _ => {
                    undone
                        .extend(later.iter().map(|entry| entry.undone_with_successor(unix_time().as_secs())));
                    warning += ". Another tenant has had its ID since, so the tokens from that time are refused, and \
                        its keys and entries are deleted";
                }
            }
            written.warnings.push(warning);
        }
        undone
    }
}
