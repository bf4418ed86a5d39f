//! The rules for writes that delete a tenant, or give the ID of a deleted tenant to a successor. A successor must
//! inherit nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use piko_auth::RevocationList;
use piko_units::unix_time;
use piko_wire::TenantId;
use serde_json::{Map, Value};

use super::compile::{EntryError, Overlay};
use super::document::{Document, Edits, EntryKey, canonical};
use super::format::INHERITED;
use crate::config::Config;

/// The tenants that a write creates with the ID of a deleted one.
pub(super) struct Successors(BTreeMap<TenantId, Predecessor>);

struct Predecessor {
    /// The revision up to which the entries under the ID are the predecessor's. It is `None` if the document was
    /// restored from an export, which has no tombstones.
    tombstone: Option<u64>,
    /// The time at which the predecessor's tokens were revoked, in Unix seconds, or `None` if they are valid again.
    revoked_at: Option<u64>,
}

impl Successors {
    pub(super) fn of(current: &Document, edits: &Edits, revocations: &RevocationList) -> Successors {
        let created = edits.iter().filter(|(key, json)| json.is_some() && current.get(key).is_none());
        let successors = created.filter_map(|(key, _)| {
            let id = key.tenant_id()?;
            let tombstone = current.orphaned_at(&id);
            let revoked_at = revocations.deleted_at(&id);
            if tombstone.is_none() && revoked_at.is_none() {
                return None;
            }
            Some((id, Predecessor { tombstone, revoked_at }))
        });
        Successors(successors.collect())
    }

    /// Checks that no successor gets the hosts and secrets in its predecessor's entries, unless the write names those
    /// entries.
    pub(super) fn check_no_inheritance(
        &self,
        current: &Document,
        edits: &Edits,
    ) -> Result<(), Vec<EntryError>> {
        if self.0.is_empty() {
            return Ok(());
        }
        let left = current.records.iter().filter_map(|(key, record)| {
            let id = key.endpoint_tenant()?;
            let is_left = self.0.get(&id)?.tombstone.is_none_or(|deleted| record.revision <= deleted)
                && record.json.as_deref()? != "{}"
                && !edits.contains_key(key);
            is_left.then(|| {
                EntryError::new(format!(
                    "{key} is left from the deleted tenant {id}; delete it first, or apply it together with \
                     the tenant"
                ))
            })
        });
        let left: Vec<_> = left.collect();
        if left.is_empty() { Ok(()) } else { Err(left) }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter(|(_, predecessor)| predecessor.revoked_at.is_some()).map(|(id, _)| {
            format!(
                "tenants/{id} was deleted before, so its earlier tokens stay refused; if this is the same tenant, \
                 run `piko token revoke --tenant {id} --lift`"
            )
        })
    }

    /// Waits until the second in which a predecessor was deleted is over. A token's `iat` has whole seconds, so a
    /// successor's token from the same second would be refused.
    pub(super) async fn wait_for_new_tokens(&self) {
        let now = unix_time();
        if self.0.values().any(|predecessor| predecessor.revoked_at == Some(now.as_secs())) {
            tokio::time::sleep(Duration::from_secs(now.as_secs() + 1).saturating_sub(now)).await;
        }
    }
}

/// Closes the endpoint entries of `tenants`, except for those that `edits` names. They are not deleted, because the
/// other owner may be the same customer, who would then lose their guards.
pub(crate) fn close_inherited(edits: &mut Edits, current: &Document, tenants: &BTreeSet<TenantId>) {
    if tenants.is_empty() {
        return;
    }
    for (key, json) in current.entries() {
        if key.endpoint_tenant().is_some_and(|id| tenants.contains(&id))
            && let Some(closed) = as_inherited(json)
        {
            edits.entry(key.clone()).or_insert(Some(closed));
        }
    }
}

/// Closes the entries of an export that a deleted tenant has left, if its ID is in use again. An entry that would
/// replace a stored one is dropped instead, and its key is returned.
///
/// `has_successor` decides whether an ID is in use again. Its second argument is whether the store has a tenant with
/// that ID that `edits` leaves alone.
pub(crate) fn close_orphans(
    edits: &mut Edits,
    current: &Document,
    has_successor: impl Fn(&TenantId, bool) -> bool,
) -> Vec<EntryKey> {
    let is_orphaned = |id: TenantId| {
        let key = EntryKey::tenant(id.as_str());
        has_successor(&id, current.get(&key).is_some() && !edits.contains_key(&key))
    };
    let orphans = edits.iter().filter(|(key, _)| key.endpoint_tenant().is_some_and(is_orphaned));
    let orphans: Vec<_> = orphans.filter_map(|(key, json)| Some((key.clone(), json.clone()?))).collect();
    let mut dropped = Vec::new();
    for (key, json) in orphans {
        let closed = as_inherited(&json).unwrap_or_else(|| json.clone());
        let kept = current.get(&key).map_or(&closed, |(_, stored)| stored);
        if *kept != json && *kept != closed {
            dropped.push(key.clone());
        }
        edits.insert(key, Some(kept.clone()));
    }
    dropped
}

/// Returns the entry with the [`INHERITED`] mark, or `None` if it has nothing to inherit.
fn as_inherited(json: &str) -> Option<Arc<str>> {
    if json == "{}" { None } else { with_mark(json) }
}

fn with_mark(json: &str) -> Option<Arc<str>> {
    let mut entry = serde_json::from_str::<Map<String, Value>>(json).ok()?;
    entry.insert(INHERITED.to_owned(), true.into());
    Some(canonical(entry.into()))
}

/// Closes the tenants of an outdated document that have since lost their owner. Routes name only the ID, so a node that
/// kept using the entry would connect one owner's clients with the other's agents.
pub(super) fn close_superseded(document: &mut Arc<Document>, tenants: &BTreeSet<TenantId>, file: &Config) {
    for id in tenants.iter().filter(|id| !is_in_file(id, file)) {
        if let Some(record) = Arc::make_mut(document).records.get_mut(&EntryKey::tenant(id.as_str())) {
            record.json = record.json.as_deref().and_then(with_mark);
        }
    }
}

/// The tenants that [`close_superseded`] has closed.
pub(crate) fn superseded_tenants(overlay: &Overlay) -> impl Iterator<Item = TenantId> {
    overlay.errors.keys().filter_map(|key| {
        let id = key.tenant_id()?;
        let (_, json) = overlay.document.as_ref()?.get(key)?;
        serde_json::from_str::<Value>(json).ok()?.get(INHERITED).map(|_| id)
    })
}

pub(crate) fn is_in_file(id: &TenantId, file: &Config) -> bool {
    file.proxy.tenants.contains_key(id.as_str())
        || file.upstream.tenants.iter().any(|tenant| tenant.id == id.as_str())
}

/// Returns a warning for each tenant that the latest write has deleted. A tenant that the file also has is not deleted.
pub(super) fn deletion_warnings(document: &Document, file: &Config) -> impl Iterator<Item = String> {
    let deleted = document
        .deleted_tenants()
        .filter(move |(id, revision)| *revision == document.revision && !is_in_file(id, file));
    deleted.map(|(id, _)| {
        format!(
            "deleting tenants/{id} closes its tunnels, frees its agents' claims and refuses its earlier tokens; an \
             earlier export undoes that. Entries under endpoints/{id}/ keep their hosts until you delete them"
        )
    })
}

/// Returns a warning for each written tenant that a failed restore still blocks.
pub(super) fn pending_warnings(
    keys: &[EntryKey],
    document: &Document,
    known: &RevocationList,
) -> impl Iterator<Item = String> {
    let written = keys.iter().filter(|key| document.get(key).is_some()).filter_map(EntryKey::tenant_id);
    written.filter(|id| known.awaits_restore(id)).map(|id| {
        format!("all tokens of tenants/{id} stay refused, because a restore did not complete; apply an export to end that")
    })
}
