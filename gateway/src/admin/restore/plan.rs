//! The comparison of an export's deletions with the cluster's, which shows whether an ID has had another owner.

use std::collections::BTreeSet;

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;

use super::Export;
use crate::dynamic::Document;
use crate::replicated::revocation::unix_time;

/// What a restore does besides writing its entries.
#[derive(Default)]
pub(super) struct Plan {
    /// The revocations that take effect before the entries do.
    pub(super) revoke: Vec<Revocation>,
    /// The deletions to undo afterwards.
    pub(super) undo: Vec<Revocation>,
    /// Like `undo`, for those that a successor has followed.
    pub(super) undo_with_successor: Vec<Revocation>,
    /// The IDs that have had another owner.
    pub(super) replaced: BTreeSet<TenantId>,
    pub(super) warnings: Vec<String>,
}

impl Export {
    pub(super) fn plan(&self, current: &Document, known: &RevocationList) -> Plan {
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
