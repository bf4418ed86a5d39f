//! The revocations that deleted tenants leave. Every node derives them from its own snapshots.

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;

use super::Tenants;
use crate::dynamic::Overlay;
use crate::replicated::revocation::unix_time;

impl Tenants {
    /// The deletions that `known` lacks. `self` has the tenants of `overlay`.
    pub(crate) fn deletions(
        &self,
        previous: &Tenants,
        overlay: &Overlay,
        known: &RevocationList,
    ) -> Vec<Revocation> {
        let file = overlay.file();
        let has_shared_key = file.proxy.auth.is_enabled() || file.upstream.auth.is_enabled();
        let is_gone = |id: &TenantId| !self.by_id.contains_key(id);
        let is_new =
            |entry: &Revocation| known.get(entry).is_none_or(|known| known.revoked_at < entry.revoked_at);
        let removal = |id: &TenantId, at: u64| has_shared_key.then(|| Revocation::of_removal(id.clone(), at));

        // Tombstones also show what was deleted while this node was down.
        let tombstones = overlay.document.iter().flat_map(|document| document.deleted_tenants());
        let mut found = Vec::new();
        for (id, revision) in tombstones.filter(|(id, _)| is_gone(id)) {
            let entry = match file.dynamic.store {
                true => Some(Revocation::of_deletion(id, revision)),
                false => removal(&id, revision / 1000),
            };
            found.extend(entry.filter(is_new));
        }
        let left_file = previous.by_id.iter().filter(|(id, tenant)| tenant.is_in_file && is_gone(id));
        found.into_iter().chain(left_file.filter_map(|(id, _)| removal(id, unix_time().as_secs()))).collect()
    }
}
