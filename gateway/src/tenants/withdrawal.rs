//! The end of a tenant, as its open connections and waiting requests see it.

use piko_auth::Claims;
use piko_wire::TenantId;

use super::TenantVersion;
use crate::dynamic::EntryKey;
use crate::replicated::revocation::Holder;
use crate::snapshot::{Current, Snapshot};

impl Snapshot {
    /// Whether the tenant has been deleted or replaced since. Check it after selecting an upstream for a request that
    /// began with this snapshot, or the request could reach the next owner of the ID.
    pub(crate) fn has_lost(&self, id: &TenantId, current: &Current) -> bool {
        let now = current.load();
        if std::ptr::eq(self, &**now) {
            return false;
        }
        // A restore replaces a tenant in one write, and a node may miss a deletion.
        let is_superseded = self.overlay.document.as_ref().is_some_and(|document| {
            self.config.dynamic.store
                && document.get(&EntryKey::tenant(id.as_str())).is_some()
                && now.guards.agents.revocations().is_superseded(id, document.revision)
        });
        is_superseded || now.guards.tenants.is_deleted_since(id, &self.guards.tenants)
    }
}

impl TenantVersion {
    /// Waits until the tenant is deleted, or no longer trusts the token.
    pub(crate) async fn withdrawn(
        mut self,
        current: &Current,
        claims: &Claims,
        id: Option<&TenantId>,
        holder: Holder,
    ) {
        let Some(id) = id else { return std::future::pending().await };
        let mut changes = current.load().guards.tenants.changes.subscribe();
        loop {
            let now = current.load().guards.tenants.version(Some(id));
            if self.is_deleted_in(now) {
                return;
            }
            if self.has_other_keys_in(now, holder) {
                let guard = match holder {
                    Holder::Agent => current.load().guards.agents.clone(),
                    Holder::Client => current.load().guards.clients.clone(),
                };
                // Boxed, because every tunnel holds this future.
                if !Box::pin(guard.trusts(claims, id)).await {
                    return;
                }
            }
            self = now;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
