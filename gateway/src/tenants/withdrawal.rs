//! The wait of a connection for the end of its tenant.

use piko_auth::Claims;
use piko_wire::TenantId;

use super::TenantVersion;
use crate::replicated::revocation::Holder;
use crate::snapshot::Current;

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
