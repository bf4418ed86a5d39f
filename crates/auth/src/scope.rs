//! What a token may do on the admin port: the claim `piko.admin`.
//!
//! Admin tokens of earlier releases and of Piko in Go lack the claim. A token without it therefore has all rights,
//! unless something shows that it was issued for another use.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::claims::Claims;
use crate::endpoints::EndpointGrant;
use crate::guard::Guard;
use crate::jwks::location::Location;
use crate::token::check_parties;
use crate::verifier::Verifier;

/// The rights of a token on the admin port. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum AdminScope {
    /// Access to probes, metrics, status and events.
    Read,
    /// Access to commands too, and to the requests that agents have captured.
    Write,
}

/// The reason why a valid token has no rights on the admin port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotAdmin {
    /// The claim has an unknown value.
    #[error("piko.admin is neither read nor write")]
    UnknownScope,
    /// The token is for agents or clients.
    #[error(
        "piko.admin is missing, and it grants endpoints under a key that another port has or had; use a token from \
         `piko token new --admin`, or give admin.auth a key of its own"
    )]
    GrantsEndpoints,
    /// An identity provider has issued the token for an audience that may be any other application.
    #[error(
        "piko.admin is missing, and a provider has issued it for an audience (aud) that the admin port does not name; \
         set admin.auth.audience, or add piko.admin to the token"
    )]
    OtherAudience,
}

impl AdminScope {
    /// The rights of a token that `admin` has admitted, on a node whose other ports have the guards `others`.
    ///
    /// # Errors
    /// If the token has no rights on the admin port.
    pub fn granted(claims: &Claims, admin: &Guard, others: &[&Guard]) -> Result<AdminScope, NotAdmin> {
        if !has_admin_claim(claims) {
            for verifier in admin.verifiers() {
                check_use(claims, verifier, others)?;
            }
        }
        AdminScope::of(claims.json()).ok_or(NotAdmin::UnknownScope)
    }

    /// The most that a token's claims grant: all rights without `piko.admin`, and none if its value is unknown. To
    /// authorize a request, use [`AdminScope::granted`].
    pub fn of(claims: &Map<String, Value>) -> Option<AdminScope> {
        match claims.get("piko").and_then(|piko| piko.get("admin")) {
            None => Some(AdminScope::Write),
            Some(value) => {
                [AdminScope::Read, AdminScope::Write].into_iter().find(|scope| value == scope.as_str())
            }
        }
    }

    /// The value of the claim.
    pub const fn as_str(self) -> &'static str {
        match self {
            AdminScope::Read => "read",
            AdminScope::Write => "write",
        }
    }
}

/// The settings under which another port accepts the tokens of a key.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct OtherUse {
    issuer: String,
    audience: String,
    allow_all_endpoints: bool,
}

impl OtherUse {
    pub(crate) fn of(verifier: &Verifier) -> OtherUse {
        OtherUse {
            issuer: verifier.validation.issuer.clone(),
            audience: verifier.validation.audience.clone(),
            allow_all_endpoints: verifier.allow_all_endpoints,
        }
    }

    /// Whether a token that `admin` has admitted is meant for endpoints, assuming that the other port has its key too.
    pub(crate) fn grants_endpoints(&self, claims: &Claims, admin: &Verifier) -> bool {
        let lists_endpoints = !EndpointGrant::all(claims.json()).is_empty();
        if check_parties(claims.json(), &self.issuer, &self.audience).is_ok() {
            return lists_endpoints || self.allow_all_endpoints;
        }
        // The admin port's own audience vouches for a token that the other port refuses.
        lists_endpoints && admin.validation.audience.is_empty()
    }
}

pub(crate) fn has_admin_claim(claims: &Claims) -> bool {
    claims.json().get("piko").and_then(|piko| piko.get("admin")).is_some()
}

/// Checks that nothing shows a token without `piko.admin` to be for another use.
fn check_use(claims: &Claims, admin: &Verifier, others: &[&Guard]) -> Result<(), NotAdmin> {
    let names_audience = !admin.validation.audience.is_empty();
    for other in others.iter().flat_map(|guard| guard.verifiers()) {
        if OtherUse::of(other).grants_endpoints(claims, admin) && other.shares_key_of(claims, admin) {
            return Err(NotAdmin::GrantsEndpoints);
        }
    }

    let has_provider =
        admin.key_set().is_some_and(|keys| matches!(keys.location(), Some(Location::Provider(_))));
    if has_provider && !names_audience && has_audience(claims.json()) {
        return Err(NotAdmin::OtherAudience);
    }
    Ok(())
}

fn has_audience(claims: &Map<String, Value>) -> bool {
    match claims.get("aud") {
        None | Some(Value::Null) => false,
        Some(Value::Array(audiences)) => !audiences.is_empty(),
        Some(audience) => audience != "",
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::claims::{ClaimsContext, Payload};

    #[test]
    fn unknown_value_grants_nothing() {
        let scope = |claims: Value| {
            AdminScope::of(
                serde_json::from_value::<Payload>(claims).unwrap().claims(ClaimsContext::default()).json(),
            )
        };
        assert_eq!(scope(json!({})), Some(AdminScope::Write));
        assert_eq!(scope(json!({ "piko": { "endpoints": ["a"] } })), Some(AdminScope::Write));
        assert_eq!(scope(json!({ "piko": { "admin": "write" } })), Some(AdminScope::Write));
        assert_eq!(scope(json!({ "piko": { "admin": "read" } })), Some(AdminScope::Read));
        for value in [json!("Write"), json!(""), json!(null), json!(true), json!(["write"])] {
            assert_eq!(scope(json!({ "piko": { "admin": value } })), None, "{value}");
        }
    }
}
