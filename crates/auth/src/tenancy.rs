//! The tenant of a request, and the keys that must have signed its token.
//!
//! A request's tenant comes from `x-piko-tenant-id`, then the domain, then the token, and otherwise is the default
//! tenant. A tenant with its own keys accepts only tokens signed with them. Any other token must claim the tenant.

use std::collections::HashSet;

use http::{HeaderMap, HeaderName};
use piko_wire::{EndpointKey, TENANT_ID, TenantId};
use serde_json::{Map, Value};

use super::{AuthConfig, Claims, Denied};

/// Which keys a port has, without the keys themselves.
#[derive(Debug, Clone, Default)]
pub struct KeyScope {
    pub(super) has_shared_key: bool,
    pub(super) own_keys: HashSet<TenantId>,
    /// Whether every request must belong to a tenant that has its own keys.
    pub(super) tenants_only: bool,
}

/// An authenticated request.
#[derive(Debug, Clone)]
pub struct AdmittedRequest {
    /// The tenant whose endpoints the request addresses. `None` is the default tenant.
    pub tenant: Option<TenantId>,
    /// The token's claims, or `None` on an open port. They are boxed because idle tunnels retain them.
    pub claims: Option<Box<Claims>>,
    /// The header whose token was consumed here and must not reach the service.
    pub consumed_header: Option<HeaderName>,
}

/// The tenant that a request asks for, before its token is verified.
pub(super) struct Selection {
    pub(super) tenant: Option<TenantId>,
    /// Whether the request names the tenant in `x-piko-tenant-id`.
    is_named: bool,
    pub(super) needs_token: bool,
}

impl KeyScope {
    /// Creates the scope of a port with this `auth` and these tenants.
    pub fn new<'c>(auth: &AuthConfig, tenants: impl IntoIterator<Item = (TenantId, &'c AuthConfig)>) -> Self {
        let own_keys = tenants.into_iter().filter(|(_, auth)| auth.is_enabled()).map(|(id, _)| id).collect();
        KeyScope { has_shared_key: auth.is_enabled(), own_keys, tenants_only: false }
    }

    /// Whether the tenant accepts only tokens signed with its own keys.
    pub fn has_own_keys(&self, tenant: Option<&TenantId>) -> bool {
        tenant.is_some_and(|tenant| self.own_keys.contains(tenant))
    }

    /// Whether the tenant's clients need a token.
    pub fn needs_token(&self, tenant: Option<&TenantId>) -> bool {
        self.has_shared_key || self.has_own_keys(tenant)
    }

    /// Simulates [`crate::Guard::admit`] for a client whose token has these `claims` and a valid signature. A token
    /// that lists no endpoints permits all. One without a `piko` claim belongs to the requested tenant.
    ///
    /// # Errors
    /// If the request is denied.
    pub fn assume(
        &self,
        headers: &HeaderMap,
        domain: Option<&TenantId>,
        claims: Option<&Map<String, Value>>,
    ) -> Result<AdmittedRequest, Denied> {
        let selection = self.select(headers, domain)?;
        if !selection.needs_token {
            return Ok(AdmittedRequest::anonymous(selection.tenant));
        }
        let claims = Claims::assumed(claims.ok_or(Denied::Missing)?, selection.tenant.as_ref());
        self.admit(selection, claims.ok_or(Denied::Invalid)?)
    }

    /// Finds the tenant that the header or else the domain selects, and whether the request needs a token.
    pub(super) fn select(&self, headers: &HeaderMap, domain: Option<&TenantId>) -> Result<Selection, Denied> {
        let named = match headers.get(TENANT_ID) {
            Some(id) => Some(id.to_str().ok().and_then(|id| id.parse().ok()).ok_or(Denied::UnknownTenant)?),
            None => None,
        };
        let is_named = named.is_some();
        let tenant = named.or_else(|| domain.cloned());
        let needs_token = self.needs_token(tenant.as_ref());
        // Without a token, the tenant header cannot be trusted.
        if !needs_token && (self.tenants_only || is_named) {
            return Err(Denied::UnknownTenant);
        }
        Ok(Selection { tenant, is_named, needs_token })
    }

    /// Limits verified claims to what their keys may grant.
    pub(super) fn admit(&self, selection: Selection, claims: Claims) -> Result<AdmittedRequest, Denied> {
        let Selection { tenant, is_named, .. } = selection;
        let claims = match &tenant {
            Some(tenant) if self.own_keys.contains(tenant) => claims.for_tenant_key(tenant),
            _ => claims.for_shared_key(|tenant| self.own_keys.contains(tenant)),
        };
        let claims = claims.ok_or(Denied::Invalid)?;
        if is_named && !claims.allows_tenant(tenant.as_ref()) {
            return Err(Denied::UnknownTenant);
        }
        let tenant = tenant.or_else(|| claims.tenant().cloned());
        Ok(AdmittedRequest { tenant, claims: Some(Box::new(claims)), consumed_header: None })
    }
}

impl AdmittedRequest {
    /// Admits a request without a token.
    pub fn anonymous(tenant: Option<TenantId>) -> AdmittedRequest {
        AdmittedRequest { tenant, claims: None, consumed_header: None }
    }

    /// Whether the request may reach this endpoint. Call it with the final endpoint, after all plugins have run.
    pub fn permits(&self, key: &EndpointKey) -> bool {
        match &self.claims {
            Some(claims) => claims.permits(key),
            // Without a token, the request stays in its domain's tenant; plugins cannot move it to another.
            None => key.tenant == self.tenant,
        }
    }
}
