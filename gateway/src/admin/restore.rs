//! The restore of an export: its revocations, then its entries, and last the tokens of tenants that were deleted since.
//! In this order, no token is valid while its guards are missing.
//!
//! A tenant's ID may have had another owner since the export. Two customers must not end up as one tenant, so the
//! restore refuses that owner's tokens, replaces its keys and closes its entries, even without pruning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;
use tokio::time::sleep;
use tracing::info;

use crate::dynamic::{
    Document, Dynamic, Edits, EntryKey, WriteError, WriteOptions, Written, close_inherited,
};
use crate::replicated::Replicator;
use crate::replicated::revocation::{Revocations, unix_time};

pub(super) struct Export {
    tenants: BTreeMap<TenantId, (EntryKey, Option<Arc<str>>)>,
    revocations: RevocationList,
}

/// What a restore does besides writing its entries.
#[derive(Default)]
struct Plan {
    /// The revocations that take effect before the entries do.
    revoke: Vec<Revocation>,
    /// The deletions to undo afterwards.
    undo: Vec<Revocation>,
    /// Like `undo`, for those that a successor has followed.
    undo_with_successor: Vec<Revocation>,
    /// The IDs that have had another owner.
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
        let check = WriteOptions { dry_run: true, ..options };
        // Reading the store also records the deletions that this node has missed.
        let current = dynamic.write(|_| Ok(Edits::new()), check).await?.document;
        let known = cluster.local.current();
        let Plan { revoke, undo, undo_with_successor, replaced, mut warnings } = self.plan(&current, &known);
        let edit = |document: &Document| {
            let mut edits = edit(document)?;
            for (id, (key, json)) in &self.tenants {
                if replaced.contains(id) {
                    edits.insert(key.clone(), json.clone());
                } else if current.get(key).is_none()
                    && document.get(key).is_some()
                    && known.deleted_at(id).is_some()
                {
                    return Err(WriteError::Store(format!("{key} was created during the restore")));
                }
            }
            close_inherited(&mut edits, document, &replaced);
            Ok(edits)
        };
        let count = self.revocations.count();
        if !revoke.is_empty() && !dry_run {
            // Revocations cannot be undone, so check the entries first.
            dynamic.write(&edit, check).await?;
            info!(count, "revocations restored by admin command");
            let refused = |error| WriteError::Store(format!("{error}, so no entry was written"));
            warnings.extend(cluster.restore(revoke).await.map_err(refused)?);
        }
        let mut written = dynamic.write(&edit, options).await?;
        written.revocations = (count > 0).then_some(count);

        let now = unix_time().as_secs();
        let mut undone: Vec<_> = undo.iter().map(Revocation::undone).collect();
        undone.extend(undo_with_successor.iter().map(|entry| entry.undone_with_successor(now)));
        if !undone.is_empty() && !dry_run {
            info!(count = undone.len(), "deletions undone by admin command");
            warnings.extend(cluster.restore(undone).await.unwrap_or_else(|error| vec![error]));
        }
        if !replaced.is_empty() && !dry_run {
            // `iat` has whole seconds, and the next token must be valid.
            sleep(Duration::from_secs(1)).await;
        }
        written.warnings.extend(warnings);
        Ok(written)
    }

    fn plan(&self, current: &Document, known: &RevocationList) -> Plan {
        let mut plan = Plan::default();
        self.plan_revocations(&mut plan, current, known);
        for (id, (key, _)) in &self.tenants {
            let is_later =
                |entry: &&Revocation| self.revocations.get(entry).is_none_or(Revocation::is_undone);
            let later: Vec<_> = known.deletions(id).filter(is_later).cloned().collect();
            if !later.is_empty() {
                plan.warnings.push(format!(
                    "this undoes the deletion of tenants/{id}: its earlier tokens are valid again"
                ));
            }
            // If the tenant is missing, one deletion is its own.
            if later.len() <= usize::from(current.get(key).is_none()) && !plan.replaced.contains(id) {
                plan.undo.extend(later);
                continue;
            }
            plan.replaced.insert(id.clone());
            plan.undo_with_successor.extend(later);
            // It keeps both owners out during the write. If that fails, the retry finds it as a later deletion.
            let replacement = Revocation::of_replacement(id.clone(), unix_time().as_millis() as u64);
            plan.revoke.push(replacement.clone());
            plan.undo.push(replacement);
            plan.warnings.push(format!(
                "tenants/{id} has had another owner, whose keys are replaced and whose tokens are refused, as are all \
                 tokens of the shared key without iat"
            ));
        }
        plan
    }

    /// An export lifts no block. It repeats a deletion that was undone after it only if it has the successor.
    fn plan_revocations(&self, plan: &mut Plan, current: &Document, known: &RevocationList) {
        for entry in self.revocations.entries() {
            let successor = entry.deleted_tenant().and_then(|id| self.tenants.get_key_value(id));
            match (known.get(entry), successor) {
                // It admits tokens, so it must not take effect before their guards.
                (Some(known), Some((id, _))) if entry.is_undone() && !known.is_undone() => {
                    plan.replaced.insert(id.clone());
                }
                _ if entry.is_undone() => plan.revoke.push(entry.clone()),
                (Some(known), None) if known.is_undone() => {}
                (Some(known), Some((id, _))) if known.is_undone() => {
                    let since = known.since_undone(unix_time().as_secs());
                    plan.replaced.extend(since.as_ref().map(|_| id.clone()));
                    plan.revoke.extend(since.into_iter().chain([known.redone()]));
                    plan.warnings.push(format!(
                        "this repeats a deletion of tenants/{id} that was undone: the deleted tenant's tokens are refused"
                    ));
                }
                // This cluster may still have the deleted tenant, from an earlier export.
                (None, Some((id, (key, _)))) if current.get(key).is_some() => {
                    plan.replaced.insert(id.clone());
                    plan.revoke.push(entry.clone());
                }
                (Some(_), _) if !entry.is_blocked() => {
                    plan.revoke.push(Revocation { blocked_at: None, lifted_at: None, ..entry.clone() });
                }
                _ => plan.revoke.push(entry.clone()),
            }
        }
    }
}
