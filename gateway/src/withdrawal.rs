//! The withdrawal of an open connection's access, on any port. Access ends when the connection's token is revoked, when
//! its tenant is deleted, or when the key, CA or password that vouched for it is removed.
//!
//! A connection waits in [`Credentials::withdrawn`]. Code that changes the revocations, the tenants, the keys or the
//! CAs then calls [`Rechecks::start`](crate::runtime::recheck::Rechecks::start).

use std::sync::Arc;

use piko_auth::Claims;
use piko_net::tls::VerifiedClient;
use piko_policy::FileCredential;
use piko_wire::TenantId;

use crate::replicated::revocation::Revocations;
use crate::runtime::recheck::{Holder, Subscription};
use crate::snapshot::{Current, Guards};
use crate::tenants::TenantVersion;

/// The credentials that a connection was admitted with.
pub(crate) struct Credentials<'a> {
    holder: Holder,
    token: Option<AdmittedToken<'a>>,
    certificate: Option<&'a VerifiedClient>,
    /// The certificates and passwords that the policies of the connection's endpoints have verified.
    of_policies: &'a [Arc<FileCredential>],
    /// Whether a recheck that closes the connection includes it in its count.
    is_counted: bool,
}

/// A token, and the tenant that it acts for.
pub(crate) struct AdmittedToken<'a> {
    pub(crate) claims: &'a Claims,
    pub(crate) tenant: Option<&'a TenantId>,
    /// The tenant's version when the connection was admitted.
    pub(crate) tenant_version: TenantVersion,
}

/// The reason why a connection must close.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Withdrawal {
    Revoked,
    TenantDeleted,
    /// The token's key, issuer or audience is no longer accepted.
    KeyRemoved,
    ClientCaRemoved,
    /// The CA or the user has been removed from a file that `access.any_of` names.
    RemovedFromPolicy,
}

impl<'a> Credentials<'a> {
    pub(crate) fn new(
        holder: Holder,
        token: Option<AdmittedToken<'a>>,
        certificate: Option<&'a VerifiedClient>,
    ) -> Credentials<'a> {
        Credentials { holder, token, certificate, of_policies: &[], is_counted: true }
    }

    /// Adds the certificates and passwords that `access.any_of` has admitted a request with.
    pub(crate) fn with_policies(self, of_policies: &'a [Arc<FileCredential>]) -> Credentials<'a> {
        Credentials { of_policies, ..self }
    }

    /// Leaves the connection out of a recheck's count, because it carries a tunnel that counts itself.
    pub(crate) fn uncounted(self) -> Credentials<'a> {
        Credentials { is_counted: false, ..self }
    }

    /// Waits until the access is withdrawn. The caller must then close its connection.
    pub(crate) async fn withdrawn(&self, current: &Current, revocations: &Revocations) -> Withdrawal {
        // This is the recheck that woke the connection. It waits for the result of the check until it is dropped.
        let mut started: Option<Subscription> = None;
        loop {
            let next = revocations.rechecks.subscribe();
            let mut withdrawal = self.check(current, revocations);
            if withdrawal == Some(Withdrawal::KeyRemoved) {
                // The key may have moved to a new key set that has not been fetched yet. The wait is boxed to keep this
                // future small, because every connection holds one.
                Box::pin(self.wait_for_first_fetch(current)).await;
                withdrawal = self.check(current, revocations);
            }
            let Some(withdrawal) = withdrawal else {
                started.insert(next).started().await;
                continue;
            };
            if self.is_counted
                && let Some(recheck) = started
            {
                recheck.record(self.holder);
            }
            return withdrawal;
        }
    }

    fn check(&self, current: &Current, revocations: &Revocations) -> Option<Withdrawal> {
        if self.certificate.is_some_and(|certificate| !certificate.is_trusted()) {
            return Some(Withdrawal::ClientCaRemoved);
        }
        if self.of_policies.iter().any(|credential| !current.load().policies.trusts(credential)) {
            return Some(Withdrawal::RemovedFromPolicy);
        }
        let token = self.token.as_ref()?;
        let guards = &current.load().guards;
        if revocations.revokes(token.claims, token.tenant) {
            Some(Withdrawal::Revoked)
        } else if token.tenant_version.is_deleted_in(guards.tenants.version(token.tenant)) {
            Some(Withdrawal::TenantDeleted)
        } else if !token.is_trusted(guards, self.holder) {
            Some(Withdrawal::KeyRemoved)
        } else {
            None
        }
    }

    async fn wait_for_first_fetch(&self, current: &Current) {
        let guard = current.load().guards.of(self.holder).clone();
        guard.wait_for_first_fetch(self.token.as_ref().and_then(|token| token.tenant)).await;
    }
}

impl AdmittedToken<'_> {
    /// Returns whether the keys in `guards` still vouch for the token.
    fn is_trusted(&self, guards: &Guards, holder: Holder) -> bool {
        // A reload may have given the admin port's key to another port, whose tokens then look the same.
        if matches!(holder, Holder::Operator) && guards.admin_scope(self.claims).is_err() {
            return false;
        }
        let guard = guards.of(holder);
        if guard.trusts(self.claims, self.tenant) {
            return true;
        }
        // The keys of a tenant whose entry is invalid are unknown. Its connections stay open, because otherwise a typo
        // would make its Go agents exit.
        let is_invalid = self.tenant.is_some_and(|id| guards.tenants.has_unknown_keys(id, holder));
        is_invalid && (self.claims.has_own_key() || guard.trusts(self.claims, None))
    }
}
