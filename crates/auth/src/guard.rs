//! Request admission for one port: key selection, tenant resolution and endpoint authorization.
//!
//! A request's tenant comes from `x-piko-tenant-id`, then the domain, then the token, and otherwise is the default
//! tenant. A tenant with its own keys accepts only tokens signed with them. Any other token must claim the tenant.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderName, header};
use piko_wire::{EndpointKey, TENANT_ID, TenantId, headers};

use super::jwks::Jwks;
use super::revocation::{RevocationList, fingerprint};
use super::{AuthConfig, Claims, Denied, KeyError, Verifier};

/// Authenticates the requests of one port.
pub struct Guard {
    default_verifier: Option<Verifier>,
    tenants: HashMap<TenantId, Verifier>,
    /// Every request must belong to a tenant that has its own keys.
    tenants_only: bool,
    revocations: Arc<ArcSwap<RevocationList>>,
    /// Claims outlive the request, and are checked against later revocations.
    retains_claims: bool,
}

/// An authenticated request.
#[derive(Debug)]
pub struct AdmittedRequest {
    /// The tenant whose endpoints it addresses. `None` is the default tenant.
    pub tenant: Option<TenantId>,
    /// The token's claims, or `None` on an open port. Boxed because idle tunnels retain them.
    pub claims: Option<Box<Claims>>,
    /// The header whose token was consumed here and must not reach the service.
    pub consumed_header: Option<HeaderName>,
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
            tenants_only: false,
            revocations: Arc::default(),
            retains_claims: false,
        })
    }

    /// Creates the guard of the proxy port, where tenants may have their own keys.
    ///
    /// # Errors
    /// As [`Guard::new`].
    pub fn for_clients<'c>(
        auth: &AuthConfig,
        tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>,
    ) -> Result<Guard, KeyError> {
        let mut guard = Guard::new(auth)?;
        for (id, auth) in tenants {
            if let Some(verifier) = Verifier::new(auth)? {
                guard.tenants.insert(id, verifier);
            }
        }
        Ok(guard)
    }

    /// Creates the guard of the upstream port. If any tenant has keys, every agent must belong to such a tenant.
    ///
    /// # Errors
    /// As [`Guard::new`].
    pub fn for_agents<'c>(
        auth: &AuthConfig,
        tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>,
    ) -> Result<Guard, KeyError> {
        let mut guard = Guard::for_clients(auth, tenants)?;
        guard.retains_claims = true;
        if !guard.tenants.is_empty() {
            guard.default_verifier = None;
            guard.tenants_only = true;
        }
        Ok(guard)
    }

    /// Whether the port requires tokens.
    pub fn requires_token(&self) -> bool {
        self.default_verifier.is_some() || self.tenants_only
    }

    /// Whether this guard admits requests without a token that needed one under `before`.
    pub fn is_weaker_than(&self, before: &Guard) -> bool {
        let freed = |tenant| !self.tenants.contains_key(tenant);
        !self.requires_token() && (before.requires_token() || before.tenants.keys().any(freed))
    }

    /// The key sets in use. The caller must run [`Jwks::keep`] for each.
    pub fn key_sets(&self) -> impl Iterator<Item = Arc<Jwks>> {
        self.default_verifier.iter().chain(self.tenants.values()).filter_map(Verifier::key_set)
    }

    /// Waits until the port's shared keys are available. Tenant keys are not awaited, so one tenant's key server cannot
    /// block the others.
    pub async fn wait_for_keys(&self) {
        if let Some(keys) = self.default_verifier.as_ref().and_then(Verifier::key_set) {
            keys.wait_for_keys().await;
        }
    }

    /// Replaces its new, empty key sets with matching ones from `known`, whose refresh tasks must already be running.
    pub fn reuse_key_sets(&mut self, known: &[Arc<Jwks>]) {
        let verifiers = self.default_verifier.iter_mut().chain(self.tenants.values_mut());
        verifiers.for_each(|verifier| verifier.reuse_key_sets(known));
    }

    /// Makes the guard refuse the tokens in `revocations`, including those added later.
    pub fn set_revocations(&mut self, revocations: Arc<ArcSwap<RevocationList>>) {
        self.revocations = revocations;
    }

    fn check_not_revoked(&self, token: &str, claims: &mut Claims) -> Result<(), Denied> {
        let revocations = self.revocations.load();
        if (self.retains_claims || revocations.has_fingerprints()) && claims.id().is_none() {
            claims.fingerprint = Some(fingerprint(token).into());
        }
        if revocations.revokes(claims) { Err(Denied::Revoked) } else { Ok(()) }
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
        let named = match headers.get(TENANT_ID) {
            Some(id) => Some(id.to_str().ok().and_then(|id| id.parse().ok()).ok_or(Denied::UnknownTenant)?),
            None => None,
        };
        let wanted = named.as_ref().or(domain);
        let own = wanted.and_then(|tenant| Some((tenant, self.tenants.get(tenant)?)));
        let Some(verifier) = own.map(|(_, verifier)| verifier).or(self.default_verifier.as_ref()) else {
            // Without a token, the tenant header cannot be trusted.
            if self.tenants_only || named.is_some() {
                return Err(Denied::UnknownTenant);
            }
            return Ok(AdmittedRequest { tenant: domain.cloned(), claims: None, consumed_header: None });
        };
        let Bearer { token, header } = bearer(headers)?;
        let claims = verifier.verify(token).await?;
        let claims = match own {
            Some((tenant, _)) => claims.for_tenant_key(tenant),
            None => claims.for_shared_key(|tenant| self.tenants.contains_key(tenant)),
        };
        let mut claims = claims.ok_or(Denied::Invalid)?;
        self.check_not_revoked(token, &mut claims)?;
        if named.is_some() && !claims.allows_tenant(named.as_ref()) {
            return Err(Denied::UnknownTenant);
        }
        let tenant = wanted.or(claims.tenant()).cloned();
        // `x-piko-authorization` is never forwarded, regardless of this setting.
        let consumed_header = (!verifier.forwards_token()).then_some(header);
        Ok(AdmittedRequest { tenant, claims: Some(Box::new(claims)), consumed_header })
    }
}

impl AdmittedRequest {
    /// Whether the request may reach this endpoint. Call it with the final endpoint, after all plugins have run.
    pub fn permits(&self, key: &EndpointKey) -> bool {
        match &self.claims {
            Some(claims) => claims.permits(key),
            // Without a token, the request stays in its domain's tenant; plugins cannot move it to another.
            None => key.tenant == self.tenant,
        }
    }
}

/// Extracts the bearer token. `x-piko-authorization` takes precedence, which leaves `Authorization` to the service.
fn bearer(headers: &HeaderMap) -> Result<Bearer<'_>, Denied> {
    let of = |name: HeaderName| headers.get(&name).map(|value| (value, name));
    let (value, header) =
        of(headers::AUTHORIZATION).or_else(|| of(header::AUTHORIZATION)).ok_or(Denied::Missing)?;
    let value = value.to_str().map_err(|_| Denied::Invalid)?;
    // The scheme is case-insensitive (RFC 9110, section 11.1).
    match value.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Bearer { token: token.trim(), header })
        }
        _ => Err(Denied::Unsupported),
    }
}
