//! Token verification for one port.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderName, header};
use piko_wire::{TenantId, headers};

use super::jwks::Jwks;
use super::revocation::RevocationList;
use super::tenancy::{AdmittedRequest, KeyScope};
use super::{AuthConfig, Claims, Denied, KeyError, Verifier};

/// Authenticates the requests of one port.
pub struct Guard {
    /// The verifier for the port's shared keys, if it has any.
    default_verifier: Option<Verifier>,
    /// The verifiers of the tenants that have their own keys.
    tenants: HashMap<TenantId, Verifier>,
    scope: KeyScope,
    revocations: Arc<ArcSwap<RevocationList>>,
}

/// A token, and the header it came in.
struct Bearer<'h> {
    token: &'h str,
    header: HeaderName,
}

impl Guard {
    /// Creates a guard without per-tenant keys.
    ///
    /// # Errors
    /// If a key is unusable. Configuration validation normally reports this first.
    pub fn new(auth: &AuthConfig) -> Result<Guard, KeyError> {
        Ok(Guard {
            default_verifier: Verifier::new(auth)?,
            tenants: HashMap::new(),
            scope: KeyScope::new(auth, []),
            revocations: Arc::default(),
        })
    }

    /// Creates the guard of the proxy port, where tenants may have their own keys.
    ///
    /// # Errors
    /// If a key of the port or of a tenant is unusable.
    pub fn for_clients<'c>(
        auth: &AuthConfig,
        tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>,
    ) -> Result<Guard, KeyError> {
        Guard::new(auth)?.with_tenants(tenants)
    }

    /// Adds tenants with keys of their own. Requests of other tenants are authenticated as before.
    ///
    /// # Errors
    /// If a tenant's key is unusable.
    pub fn with_tenants<'c>(
        mut self,
        tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>,
    ) -> Result<Guard, KeyError> {
        for (id, auth) in tenants {
            if let Some(verifier) = Verifier::new(auth)? {
                self.scope.own_keys.insert(id.clone());
                self.tenants.insert(id, verifier);
            }
        }
        Ok(self)
    }

    /// Creates the guard of the upstream port. If any tenant has keys, every agent must belong to such a tenant.
    ///
    /// # Errors
    /// If a key of the port or of a tenant is unusable.
    pub fn for_agents<'c>(
        auth: &AuthConfig,
        tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>,
    ) -> Result<Guard, KeyError> {
        let mut guard = Guard::for_clients(auth, tenants)?;
        if !guard.tenants.is_empty() {
            guard.default_verifier = None;
            guard.scope.has_shared_key = false;
            guard.scope.tenants_only = true;
        }
        Ok(guard)
    }

    /// The verifiers of the port and of its tenants.
    pub(super) fn verifiers(&self) -> impl Iterator<Item = &Verifier> {
        self.default_verifier.iter().chain(self.tenants.values())
    }

    /// Whether the port requires tokens.
    pub fn requires_token(&self) -> bool {
        self.default_verifier.is_some() || self.scope.tenants_only
    }

    /// The tenants that had keys of their own under `before`, and whose requests now need no token.
    pub fn opened_tenants<'a>(&'a self, before: &'a Guard) -> impl Iterator<Item = &'a TenantId> {
        before.tenants.keys().filter(|tenant| !self.requires_token() && !self.tenants.contains_key(*tenant))
    }

    /// The key sets in use, which may repeat. The caller must run [`Jwks::keep`] once for each.
    pub fn key_sets(&self) -> impl Iterator<Item = Arc<Jwks>> {
        self.verifiers().filter_map(Verifier::key_set)
    }

    /// The key set of the port itself, rather than of a tenant.
    pub fn shared_key_set(&self) -> Option<Arc<Jwks>> {
        self.default_verifier.as_ref().and_then(Verifier::key_set)
    }

    /// Waits until the port's shared keys are available. Tenant keys are not awaited, so one tenant's key server cannot
    /// block the others.
    pub async fn wait_for_keys(&self) {
        if let Some(keys) = self.shared_key_set() {
            keys.wait_for_keys().await;
        }
    }

    /// Replaces the guard's new, empty key sets with matching ones from `known`, and adds the others to `known`, so
    /// that all tenants and ports with the same settings share one.
    pub fn reuse_key_sets(&mut self, known: &mut Vec<Arc<Jwks>>) {
        for verifier in self.default_verifier.iter_mut().chain(self.tenants.values_mut()) {
            verifier.reuse_key_sets(known);
        }
    }

    /// Makes the guard refuse the tokens in `revocations`, including those added later.
    pub fn set_revocations(&mut self, revocations: Arc<ArcSwap<RevocationList>>) {
        self.revocations = revocations;
    }

    /// Whether the key, issuer and audience of a token that was admitted earlier are still valid for `tenant`.
    pub fn trusts(&self, claims: &Claims, tenant: Option<&TenantId>) -> bool {
        self.verifier_of(tenant).is_some_and(|verifier| verifier.trusts(claims))
    }

    /// Waits briefly if the key set of `tenant` is new. [`Guard::trusts`] finds no key in it before its first fetch.
    pub async fn wait_for_first_fetch(&self, tenant: Option<&TenantId>) {
        if let Some(keys) = self.verifier_of(tenant).and_then(Verifier::key_set) {
            keys.wait_for_first_fetch().await;
        }
    }

    fn verifier_of(&self, tenant: Option<&TenantId>) -> Option<&Verifier> {
        tenant.and_then(|tenant| self.tenants.get(tenant)).or(self.default_verifier.as_ref())
    }

    /// Authenticates a request. `domain` is the tenant that owns the requested domain.
    ///
    /// # Errors
    /// If the request is denied.
    pub async fn admit(
        &self,
        headers: &HeaderMap,
        domain: Option<&TenantId>,
    ) -> Result<AdmittedRequest, Denied> {
        let selection = self.scope.select(headers, domain)?;
        if !selection.needs_token {
            return Ok(AdmittedRequest::anonymous(selection.tenant));
        }

        let verifier = self.verifier_of(selection.tenant.as_ref()).ok_or(Denied::Invalid)?;
        let Bearer { token, header } = bearer(headers)?;
        let claims = verifier.verify(token).await?;
        let mut admitted = self.scope.admit(selection, claims)?;
        if let Some(claims) = &mut admitted.claims {
            self.apply_revocations(claims, admitted.tenant.as_ref())?;
        }

        // `x-piko-authorization` is never forwarded, regardless of this setting.
        admitted.consumed_header = if verifier.forwards_token() { None } else { Some(header) };
        Ok(admitted)
    }

    /// Denies a token that is revoked for `tenant`. Otherwise removes the additional tenants for which it is revoked,
    /// because a route or a plugin may lead the request to one of them.
    fn apply_revocations(&self, claims: &mut Claims, tenant: Option<&TenantId>) -> Result<(), Denied> {
        let revocations = self.revocations.load();
        if revocations.revokes(claims, tenant) {
            return Err(Denied::Revoked);
        }
        let mut others = std::mem::take(&mut claims.tenants);
        others.retain(|other| !revocations.revokes(claims, Some(other)));
        claims.tenants = others;
        Ok(())
    }
}

/// The token that [`Guard::admit`] verifies in a request with these headers.
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    bearer(headers).ok().map(|bearer| bearer.token)
}

/// Extracts the bearer token. `x-piko-authorization` takes precedence, which leaves `Authorization` to the service.
fn bearer(headers: &HeaderMap) -> Result<Bearer<'_>, Denied> {
    let find = |name: HeaderName| headers.get(&name).map(|value| (value, name));
    let (value, header) =
        find(headers::AUTHORIZATION).or_else(|| find(header::AUTHORIZATION)).ok_or(Denied::Missing)?;
    let value = value.to_str().map_err(|_| Denied::Invalid)?;
    // The scheme is case-insensitive (RFC 9110, section 11.1).
    match value.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Bearer { token: token.trim(), header })
        }
        _ => Err(Denied::Unsupported),
    }
}
