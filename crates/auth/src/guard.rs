//! Which requests a port takes: which key checks the token, which tenant the request is, what it may reach.
//!
//! A request is the tenant's that it names (`x-piko-tenant-id`), else the one whose domain it came to, else the
//! one the token belongs to, else the default tenant's. Then it has to be permitted: a tenant with keys of its
//! own takes no other tokens, and any other token has to say that it is that tenant's.

use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, header};
use piko_wire::{EndpointKey, TENANT_ID, TenantId, headers};

use super::jwks::Jwks;
use super::{AuthConfig, Claims, Denied, KeyError, Verifier};

/// Decides which requests a port takes.
pub struct Guard {
    default_verifier: Option<Verifier>,
    tenants: HashMap<TenantId, Verifier>,
    /// Every request has to be a tenant's that has keys.
    tenants_only: bool,
}

/// A request that may pass.
#[derive(Debug)]
pub struct AdmittedRequest {
    /// The tenant whose endpoints it means. `None` is the default tenant.
    pub tenant: Option<TenantId>,
    /// What its token says. `None` on an open port. In a box, since idle tunnels keep it.
    pub claims: Option<Box<Claims>>,
    /// The header whose token was used up here: it is not for the service.
    pub spent: Option<HeaderName>,
}

/// A token, and the header it came in.
struct Bearer<'h> {
    token: &'h str,
    header: HeaderName,
}

impl Guard {
    /// One key for all, or none.
    ///
    /// # Errors
    /// If a key cannot be used. The configuration's check says so before.
    pub fn new(auth: &AuthConfig) -> Result<Guard, KeyError> {
        Ok(Guard { default_verifier: Verifier::new(auth)?, tenants: HashMap::new(), tenants_only: false })
    }

    /// The clients' port: tenants may have keys of their own.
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

    /// The agents' port: once there are tenants, every agent has to be one's.
    ///
    /// # Errors
    /// As [`Guard::new`].
    pub fn for_agents<'c>(
        auth: &AuthConfig,
        tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>,
    ) -> Result<Guard, KeyError> {
        let mut guard = Guard::for_clients(auth, tenants)?;
        if !guard.tenants.is_empty() {
            guard.default_verifier = None;
            guard.tenants_only = true;
        }
        Ok(guard)
    }

    /// Does it ask for tokens?
    pub fn asks(&self) -> bool {
        self.default_verifier.is_some() || self.tenants_only
    }

    /// Would it let somebody in without a token who needed one `before`?
    pub fn opens(&self, before: &Guard) -> bool {
        let freed = |tenant| !self.tenants.contains_key(tenant);
        !self.asks() && (before.asks() || before.tenants.keys().any(freed))
    }

    /// The key sets it uses. Each has to be kept fresh: [`Jwks::keep`].
    pub fn key_sets(&self) -> impl Iterator<Item = Arc<Jwks>> {
        self.default_verifier.iter().chain(self.tenants.values()).filter_map(Verifier::key_set)
    }

    /// Waits until it has keys for everyone's tokens. Those of a tenant are not waited for: its key server is its own, and
    /// holds up nobody else.
    pub async fn has_keys(&self) {
        if let Some(keys) = self.default_verifier.as_ref().and_then(Verifier::key_set) {
            keys.wait_for_keys().await;
        }
    }

    /// Uses known key sets, whose keys are there, in place of its own, which are new and empty. Those have to be kept fresh
    /// already.
    pub fn take_over(&mut self, known: &[Arc<Jwks>]) {
        let verifiers = self.default_verifier.iter_mut().chain(self.tenants.values_mut());
        verifiers.for_each(|verifier| verifier.take_over(known));
    }

    /// Lets a request pass, or says why not. `domain`: the tenant whose domain it came to.
    ///
    /// # Errors
    /// Why it may not pass.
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
            // Nobody vouches for a name that anyone can write.
            if self.tenants_only || named.is_some() {
                return Err(Denied::UnknownTenant);
            }
            return Ok(AdmittedRequest { tenant: domain.cloned(), claims: None, spent: None });
        };
        let Bearer { token, header } = bearer(headers)?;
        let claims = verifier.verify(token).await?;
        let claims = match own {
            Some((tenant, _)) => claims.by_key_of(tenant),
            None => claims.for_shared_key(|tenant| self.tenants.contains_key(tenant)),
        };
        let claims = claims.ok_or(Denied::Invalid)?;
        if named.is_some() && !claims.allows_tenant(named.as_ref()) {
            return Err(Denied::UnknownTenant);
        }
        let tenant = wanted.or(claims.tenant()).cloned();
        // `x-piko-authorization` never goes on, whatever is decided here.
        let spent = (!verifier.forwards_token()).then_some(header);
        Ok(AdmittedRequest { tenant, claims: Some(Box::new(claims)), spent })
    }
}

impl AdmittedRequest {
    /// May the request reach this endpoint? Asked about the one it is routed to, after the last plugin.
    pub fn permits(&self, key: &EndpointKey) -> bool {
        match &self.claims {
            Some(claims) => claims.permits(key),
            // Without a token it is the tenant's it came to, and no plugin can make it another's.
            None => key.tenant == self.tenant,
        }
    }
}

/// The bearer token of a request: `x-piko-authorization` first, so that `Authorization` stays the
/// service's.
fn bearer(headers: &HeaderMap) -> Result<Bearer<'_>, Denied> {
    let of = |name: HeaderName| headers.get(&name).map(|value| (value, name));
    let (value, header) =
        of(headers::AUTHORIZATION).or_else(|| of(header::AUTHORIZATION)).ok_or(Denied::Missing)?;
    let value = value.to_str().map_err(|_| Denied::Invalid)?;
    // RFC 9110, section 11.1: the scheme's case does not matter.
    match value.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Bearer { token: token.trim(), header })
        }
        _ => Err(Denied::Unsupported),
    }
}
