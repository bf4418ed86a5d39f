//! The comparison of an export's deletions with the cluster's, which shows whether an ID has had another owner.

use std::collections::BTreeSet;

use piko_auth::{Revocation, RevocationList};
use piko_units::unix_time;
use piko_wire::TenantId;

use super::export::Export;
use crate::dynamic::{Document, EntryKey};

/// What a restore does besides writing its entries.
#[derive(Default)]
pub(super) struct Plan {
    /// The revocations that take effect before the entries do.
    pub(super) revoke: Vec<Revocation>,
    /// The deletions to undo afterwards.
    pub(super) undo: Vec<Revocation>,
    /// Like `undo`, for those that a successor has followed.
    pub(super) undo_with_successor: Vec<Revocation>,
    /// The replacements in the export, if it was made after a restore had failed.
    pub(super) settle: Vec<Revocation>,
    /// The IDs that have had another owner.
    pub(super) replaced: BTreeSet<TenantId>,
    /// Those, and the IDs under which another owner may have left entries.
    pub(super) reused: BTreeSet<TenantId>,
    pub(super) warnings: Vec<String>,
}

impl Export {
    pub(super) fn plan(&self, current: &Document, known: &RevocationList) -> Plan {
        let mut plan = Plan::default();
        for entry in self.revocations.entries() {
            match (entry.deleted_tenant(), known.get(entry)) {
                (Some(id), _) if self.tenants.contains_key(id) => {
                    self.plan_earlier_deletion(&mut plan, id, entry, current, known)
                }
                // Only the export of a successor repeats a deletion.
                (Some(_), Some(known)) if known.is_undone() && !entry.is_undone() => {}
                // The deleted tenant has lived on here, so a later export must not take it for its successor.
                (Some(id), None)
                    if !entry.is_undone() && current.get(&EntryKey::tenant(id.as_str())).is_some() =>
                {
                    plan.revoke.extend([entry.clone(), replacement_at(id, entry)]);
                }
                // An export lifts no block.
                (None, Some(_)) if !entry.is_blocked() => {
                    plan.revoke.push(Revocation { blocked_at: None, lifted_at: None, ..entry.clone() });
                }
                _ => plan.revoke.push(entry.clone()),
            }
        }
        for (id, (key, _)) in &self.tenants {
            plan.settle.extend(self.revocations.deletions(id).filter(|entry| entry.is_pending()).cloned());
            let later: Vec<_> = self.later_deletions(id, known).cloned().collect();
            if !later.is_empty() {
                plan.warnings.push(format!(
                    "this undoes the deletion of tenants/{id}: its tokens from before that are valid again"
                ));
            }
            // If the tenant is missing, one deletion is its own.
            if later.len() <= usize::from(current.get(key).is_none()) && !plan.replaced.contains(id) {
                let owners = self.revocations.former_owners(id).chain(known.former_owners(id)).count();
                if current.get(key).is_none() && owners > later.len() {
                    plan.reused.insert(id.clone());
                }
                plan.undo.extend(later);
                continue;
            }
            plan.replaced.insert(id.clone());
            plan.reused.insert(id.clone());
            plan.undo_with_successor.extend(later);
            // It keeps both owners out during the write. If that fails, the retry finds it as a later deletion.
            let replacement = Revocation::of_replacement(id.clone(), current.next_revision());
            let replacement = if current.get(key).is_some() { replacement.pending() } else { replacement };
            plan.revoke.push(replacement.clone());
            plan.undo.push(replacement);
            plan.warnings.push(format!(
                "tenants/{id} may have had another owner, whose keys are replaced. Every token that could be that owner's \
                 is refused, so renew those issued since the first deletion, and those of the shared key without iat"
            ));
        }
        self.plan_blocks(&mut plan, known);
        plan
    }

    /// Repeats the blocks that may have been lifted for another owner.
    fn plan_blocks(&self, plan: &mut Plan, known: &RevocationList) {
        for entry in self.revocations.entries().filter(|entry| entry.is_blocked()) {
            if let Some(id) = entry.tenant.as_ref().filter(|id| plan.replaced.contains(id))
                && let Some(lifted) =
                    known.get(entry).filter(|known| known.lifted_at > entry.blocked_at && !known.is_blocked())
            {
                plan.revoke.push(lifted.redone());
                plan.warnings.push(format!("this repeats the block of {} in tenants/{id}", entry.value));
            }
        }
    }

    /// The deletions of one of its tenants that are in effect only in the cluster.
    fn later_deletions<'k>(
        &self,
        id: &TenantId,
        known: &'k RevocationList,
    ) -> impl Iterator<Item = &'k Revocation> {
        known.deletions(id).filter(|entry| self.revocations.get(entry).is_none_or(Revocation::is_undone))
    }

    /// Plans a deletion in the export, after which its tenant `id` was created or restored.
    fn plan_earlier_deletion(
        &self,
        plan: &mut Plan,
        id: &TenantId,
        entry: &Revocation,
        current: &Document,
        known: &RevocationList,
    ) {
        let is_in_use = current.get(&EntryKey::tenant(id.as_str())).is_some()
            || self.later_deletions(id, known).next().is_some();
        // The tokens issued here to the deleted tenant since then, if they can be told from its successor's.
        let since = match known.get(entry) {
            // It admits tokens, so it is undone after the write, as a later deletion.
            Some(known) if entry.is_undone() && !known.is_undone() => {
                plan.replaced.insert(id.clone());
                return;
            }
            Some(known) if known.is_undone() && !entry.is_undone() => {
                plan.revoke.push(known.redone());
                plan.warnings.push(format!(
                    "this repeats a deletion of tenants/{id} that was undone: the deleted tenant's tokens are refused"
                ));
                known.since_undone(unix_time().as_secs())
            }
            // An earlier export may have brought the deleted tenant here.
            None if is_in_use && !entry.is_undone() => {
                plan.revoke.push(entry.clone());
                None
            }
            _ => return plan.revoke.push(entry.clone()),
        };
        plan.replaced.insert(id.clone());
        let all = || replacement_at(id, entry).undone_with_successor(unix_time().as_secs());
        plan.revoke.push(since.unwrap_or_else(all));
    }
}

/// A replacement that dates from a deletion.
fn replacement_at(id: &TenantId, deletion: &Revocation) -> Revocation {
    Revocation::of_replacement(id.clone(), deletion.revoked_at.saturating_mul(1000))
}
