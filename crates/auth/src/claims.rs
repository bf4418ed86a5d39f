//! Claims of a verified token.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use piko_wire::{EndpointKey, TenantId};

use crate::endpoints::EndpointGrant;
use crate::ports::PortGrant;
use crate::token::fingerprint;

/// The claims of a verified token. Anything they do not grant is denied.
#[derive(Debug, Clone, Default)]
pub struct Claims {
    signed: Arc<Signed>,
    /// The token's tenant. `None` is the default tenant.
    tenant: Option<TenantId>,
    /// Additional tenants that the token's requests may select.
    pub(super) tenants: Vec<TenantId>,
    /// When connections opened with the token must close, including the leeway.
    expires: Option<SystemTime>,
    /// The hash of the key that verified the token.
    pub(super) key_hash: u64,
    /// The ID of the published key set that held the verifying key, or 0 if the key came from elsewhere.
    pub(super) key_set_id: u64,
    /// Whether the verifying key is the tenant's own, rather than the port's.
    pub(super) has_own_key: bool,
}

/// The part of [`Claims`] that all requests with one token share.
#[derive(Debug, Default)]
struct Signed {
    endpoints: Endpoints,
    hosts: Vec<String>,
    ports: Vec<PortGrant>,
    all: Map<String, Value>,
    /// The token's fingerprint, which is computed only if it has no ID.
    fingerprint: Option<Box<str>>,
}

/// The endpoints that a token permits. A wildcard (`*.s3`) covers every endpoint below it.
#[derive(Debug, Clone)]
enum Endpoints {
    Listed {
        names: HashSet<String>,
        prefixes: Box<[EndpointGrant]>,
    },
    /// The token lists no endpoints, and `allow_all_endpoints` is set for its key.
    All,
}

impl Default for Endpoints {
    fn default() -> Self {
        Endpoints::listed(Vec::new())
    }
}

impl Endpoints {
    fn listed(grants: Vec<EndpointGrant>) -> Endpoints {
        let mut names = HashSet::with_capacity(grants.len());
        let mut prefixes = Vec::new();
        for grant in grants {
            if let EndpointGrant::Name(name) = grant {
                names.insert(name);
            } else {
                prefixes.push(grant);
            }
        }
        Endpoints::Listed { names, prefixes: prefixes.into() }
    }
}

/// A token's payload as it is parsed, before it becomes [`Claims`].
#[derive(Deserialize)]
pub(super) struct Payload {
    #[serde(default, deserialize_with = "present")]
    exp: Option<f64>,
    /// Piko's own claims. They may be absent, but `"piko": null` is malformed.
    #[serde(default, deserialize_with = "present")]
    piko: Option<Piko>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// The object under the claim `piko`.
#[derive(Default, Deserialize, Serialize)]
struct Piko {
    /// Go encodes an unset slice as `null`, so tokens made with Piko's claims type have that for "no list".
    #[serde(default, deserialize_with = "null_as_empty")]
    endpoints: Vec<EndpointGrant>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    tenant: Option<TenantId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tenants: Vec<TenantId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hosts: Vec<String>,
    /// The granted public ports, as strings or numbers. An invalid entry grants nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Value>,
    /// The rights on the admin port. See [`crate::AdminScope`].
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    admin: Option<Value>,
    /// Misspelled or newer claims. They may be restrictions that this node does not understand.
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

/// Deserializes a field that may be absent, but for which `null` does not count as absent.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

fn null_as_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<EndpointGrant>, D::Error> {
    Option::<Vec<EndpointGrant>>::deserialize(deserializer).map(Option::unwrap_or_default)
}

fn parse_port_grant(port: &Value) -> Option<PortGrant> {
    match port {
        Value::String(text) => PortGrant::parse(text),
        number => PortGrant::parse(&number.to_string()),
    }
}

/// What a token's claims depend on besides its payload.
#[derive(Clone, Copy, Default)]
pub(super) struct ClaimsContext<'a> {
    /// The token's text, whose fingerprint stands in for a missing `jti`. A simulated token has none.
    pub(super) token: Option<&'a str>,
    /// Whether a token that lists no endpoints permits all of them.
    pub(super) allow_all_endpoints: bool,
    /// The time for which the token stays valid after its `exp`.
    pub(super) leeway: Duration,
}

impl Payload {
    /// Converts the payload into claims.
    pub(super) fn claims(self, context: ClaimsContext<'_>) -> Claims {
        let ClaimsContext { token, allow_all_endpoints, leeway } = context;
        let Payload { exp, piko, rest: mut all } = self;

        // `all` must hold every claim, so those that were parsed into fields go back in.
        if let Some(exp) = exp {
            all.insert("exp".into(), exp.into());
        }
        if let Some(piko) = piko.as_ref().and_then(|piko| serde_json::to_value(piko).ok()) {
            all.insert("piko".into(), piko);
        }

        let Piko { endpoints, tenant, tenants, hosts, ports, admin, unknown } = piko.unwrap_or_default();
        let ports = ports.iter().filter_map(parse_port_grant).collect();
        let endpoints = match (endpoints.is_empty(), allow_all_endpoints) {
            // A token for the admin port is not one for every endpoint.
            (true, true) if admin.is_none() => Endpoints::All,
            (false, _) if unknown.is_empty() || allow_all_endpoints => Endpoints::listed(endpoints),
            // No endpoints are listed, or an unknown claim may have been meant to restrict the token.
            _ => Endpoints::default(),
        };

        let seconds = exp.and_then(|exp| Duration::try_from_secs_f64(exp).ok());
        let expires = seconds.and_then(|seconds| UNIX_EPOCH.checked_add(seconds.saturating_add(leeway)));
        let has_id = all.get("jti").is_some_and(Value::is_string);
        let fingerprint = if has_id { None } else { token.map(|token| fingerprint(token).into()) };
        let signed = Arc::new(Signed { endpoints, hosts, ports, all, fingerprint });
        Claims { signed, tenant, tenants, expires, key_hash: 0, key_set_id: 0, has_own_key: false }
    }
}

impl Claims {
    /// Builds the claims of a simulated token, which belongs to `tenant` unless it has a `piko` claim. Returns `None`
    /// if they are malformed.
    pub(super) fn assumed(json: &Map<String, Value>, tenant: Option<&TenantId>) -> Option<Claims> {
        let payload: Payload = serde_json::from_value(json.clone().into()).ok()?;
        let claims = payload.claims(ClaimsContext { allow_all_endpoints: true, ..ClaimsContext::default() });
        Some(if json.contains_key("piko") { claims } else { Claims { tenant: tenant.cloned(), ..claims } })
    }

    /// Whether the token permits this tenant's endpoint.
    pub fn permits(&self, key: &EndpointKey) -> bool {
        let named = match &self.signed.endpoints {
            Endpoints::Listed { names, prefixes } => {
                names.contains(key.endpoint.as_str())
                    || key.endpoint.wildcards().any(|wildcard| names.contains(&wildcard))
                    || prefixes.iter().any(|prefix| prefix.covers(&key.endpoint))
            }
            Endpoints::All => true,
        };
        named && self.allows_tenant(key.tenant.as_ref())
    }

    /// Whether the endpoint has one of the token's prefixes, followed by a dot that the prefix does not cover.
    pub fn has_dot_after_prefix(&self, key: &EndpointKey) -> bool {
        let Endpoints::Listed { prefixes, .. } = &self.signed.endpoints else { return false };
        prefixes.iter().any(|grant| {
            matches!(grant, EndpointGrant::Prefix { prefix } if key.endpoint.as_str().starts_with(prefix))
                && !grant.covers(&key.endpoint)
        })
    }

    /// Whether the token permits every endpoint of its tenant that has a single label, as `--endpoints '*'` does.
    pub fn permits_every_label(&self) -> bool {
        match &self.signed.endpoints {
            Endpoints::Listed { prefixes, .. } => {
                prefixes.contains(&EndpointGrant::Prefix { prefix: String::new() })
            }
            Endpoints::All => true,
        }
    }

    /// The permitted endpoints, for a message to the token's holder.
    pub fn endpoint_summary(&self) -> String {
        let grants = EndpointGrant::all(&self.signed.all);
        match &self.signed.endpoints {
            Endpoints::All => "every endpoint".into(),
            _ if grants.is_empty() => "no endpoint".into(),
            Endpoints::Listed { names, prefixes } if names.is_empty() && prefixes.is_empty() => {
                "no endpoint, because of an unknown key under `piko`".into()
            }
            Endpoints::Listed { .. } => EndpointGrant::summary(&grants),
        }
    }

    /// The custom domains that the token grants (`piko.hosts`), as signed.
    pub fn hosts(&self) -> &[String] {
        &self.signed.hosts
    }

    /// Whether the token grants a public port (`piko.ports`). `automatic` is true if the node chooses the port.
    pub fn permits_port(&self, port: u16, automatic: bool) -> bool {
        self.signed.ports.iter().any(|grant| match grant {
            PortGrant::Auto => automatic,
            PortGrant::Range(range) => range.contains(&port),
        })
    }

    /// Whether the token may act for `tenant`.
    pub fn allows_tenant(&self, tenant: Option<&TenantId>) -> bool {
        tenant == self.tenant.as_ref() || tenant.is_some_and(|tenant| self.tenants.contains(tenant))
    }

    /// The token's tenant. `None` is the default tenant.
    pub fn tenant(&self) -> Option<&TenantId> {
        self.tenant.as_ref()
    }

    /// Whether the token is signed with a key of its tenant, rather than with the port's.
    pub fn has_own_key(&self) -> bool {
        self.has_own_key
    }

    /// The token's ID (`jti`).
    pub fn id(&self) -> Option<&str> {
        self.signed.all.get("jti")?.as_str()
    }

    /// The token's fingerprint, if it has no ID to identify it.
    pub(super) fn fingerprint(&self) -> Option<&str> {
        self.signed.fingerprint.as_deref()
    }

    /// The token's subject (`sub`).
    pub fn subject(&self) -> Option<&str> {
        self.signed.all.get("sub")?.as_str()
    }

    /// Restricts a token signed with a tenant's own key to that tenant. Returns `None` if it claims another tenant.
    pub fn for_tenant_key(mut self, tenant: &TenantId) -> Option<Self> {
        if self.tenant.as_ref().is_some_and(|claimed| claimed != tenant) {
            return None;
        }
        self.tenant = Some(tenant.clone());
        self.tenants.clear();
        self.has_own_key = true;
        Some(self)
    }

    /// Excludes tenants that have their own keys from a token signed with the port's shared key. Returns `None` if the
    /// token claims to belong to such a tenant.
    pub(super) fn for_shared_key(mut self, has_keys: impl Fn(&TenantId) -> bool) -> Option<Self> {
        self.tenants.retain(|tenant| !has_keys(tenant));
        if self.tenant.as_ref().is_some_and(has_keys) {
            return None;
        }
        Some(self)
    }

    /// Time until connections opened with the token must close. `None` means no limit.
    pub fn remaining(&self) -> Option<Duration> {
        self.expires.map(|at| at.duration_since(SystemTime::now()).unwrap_or_default())
    }

    /// Removes the expiry, so connections outlive the token.
    pub(super) fn without_expiry(mut self) -> Self {
        self.expires = None;
        self
    }

    /// All claims as signed, for plugins.
    pub fn json(&self) -> &Map<String, Value> {
        &self.signed.all
    }
}
