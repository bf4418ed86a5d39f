//! The claims of a link, and what they open.

use piko_plugin_sdk::{Protocol, Request, Value, clock};
use serde::Deserialize;

use crate::key::Key;
use crate::origin;

/// The longest token, in bytes. Browsers drop a cookie whose name and value exceed 4096 bytes.
const MAX_TOKEN: usize = 4000;

/// The largest `exp`, which catches one that was given in milliseconds. As seconds, this is the year 5138, and as
/// milliseconds it is 1973.
const MAX_EXPIRY: f64 = 1e11;

/// The user of a link without `sub`.
const DEFAULT_USER: &str = "link";

/// The reason that a link does not admit a request.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    Invalid,
    Incomplete,
    TooLong,
    Expired,
    NotInSeconds,
    NotYetValid,
    OtherHost,
    OtherEndpoint,
    OtherOrigin,
    ServiceWorker,
}

/// A token that the key has signed, and that is valid now at the request's host.
pub(crate) struct Link {
    /// The token's claims, as a JSON object that always has `sub`.
    claims: Value,
    grant: Grant,
    /// The time until `exp`, rounded up.
    pub(crate) seconds_left: u64,
}

/// The claim `piko`. A token with other members, such as `hosts` or `admin`, was not issued as a link.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Grant {
    endpoints: Vec<EndpointGrant>,
    tenant: Option<String>,
    #[serde(default)]
    tenants: Vec<String>,
}

/// An item of `piko.endpoints`, with the meaning that it has in the node's tokens.
#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum EndpointGrant {
    Name(String),
    Prefix { prefix: String },
}

impl Link {
    /// Checks the token's signature, lifetime and audience, but not the request's endpoint.
    pub(crate) fn verify(token: &str, key: &Key, request: &Request) -> Result<Link, Refusal> {
        if token.len() > MAX_TOKEN {
            return Err(Refusal::TooLong);
        }
        let mut claims = key.open(token).ok_or(Refusal::Invalid)?;
        if claims["exp"].is_null() || claims["aud"].is_null() || claims["piko"]["endpoints"].is_null() {
            return Err(Refusal::Incomplete);
        }
        let grant = Grant::deserialize(&claims["piko"]).map_err(|_| Refusal::Invalid)?;
        let seconds_left = seconds_left(&claims)?;
        if !is_for_host(&claims["aud"], request) {
            return Err(Refusal::OtherHost);
        }
        match &claims["sub"] {
            Value::Null => claims["sub"] = DEFAULT_USER.into(),
            Value::String(user) if !user.is_empty() => {}
            _ => return Err(Refusal::Invalid),
        }
        Ok(Link { claims, grant, seconds_left })
    }

    pub(crate) fn check_endpoint(&self, request: &Request) -> Result<(), Refusal> {
        // A connection and `x-piko-endpoint` both select an endpoint or a port regardless of the host, which is all
        // that `aud` restricts.
        if request.protocol() != Protocol::Http || request.header_bytes("x-piko-endpoint").is_some() {
            return Err(Refusal::OtherEndpoint);
        }
        // A route or a plugin can lead from the host to any endpoint.
        if !request.endpoint().is_some_and(|endpoint| self.grant.permits(&endpoint)) {
            return Err(Refusal::OtherEndpoint);
        }
        Ok(())
    }

    pub(crate) fn claims(&self) -> &Value {
        &self.claims
    }
}

impl Grant {
    /// Returns whether the grant covers `endpoint`, which is `NAME` or `TENANT/NAME`.
    fn permits(&self, endpoint: &str) -> bool {
        let Some((tenant, name)) = endpoint.split_once('/') else {
            return self.tenant.is_none() && self.lists(endpoint);
        };
        self.tenant.iter().chain(&self.tenants).any(|granted| granted == tenant) && self.lists(name)
    }

    fn lists(&self, name: &str) -> bool {
        self.endpoints.iter().any(|grant| match grant {
            EndpointGrant::Name(granted) if granted.starts_with("*.") => name.ends_with(&granted[1..]),
            EndpointGrant::Name(granted) => granted == name,
            EndpointGrant::Prefix { prefix } => {
                name.strip_prefix(prefix).is_some_and(|rest| !rest.contains('.'))
            }
        })
    }
}

/// Checks `exp` and `nbf` (RFC 7519, sections 4.1.4 and 4.1.5), and returns the seconds until `exp`.
fn seconds_left(claims: &Value) -> Result<u64, Refusal> {
    let now = clock::unix_time().as_secs_f64();
    let expiry = claims["exp"].as_f64().ok_or(Refusal::Invalid)?;
    if expiry <= now {
        return Err(Refusal::Expired);
    }
    if expiry > MAX_EXPIRY {
        return Err(Refusal::NotInSeconds);
    }
    if let Some(start) = claims.get("nbf")
        && now < start.as_f64().ok_or(Refusal::Invalid)?
    {
        return Err(Refusal::NotYetValid);
    }
    Ok((expiry - now).ceil() as u64)
}

/// Returns whether `audience` names the request's host and port. It is one value or a list (RFC 7519, section 4.1.3).
fn is_for_host(audience: &Value, request: &Request) -> bool {
    let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
    audiences.iter().filter_map(Value::as_str).any(|host| origin::is_own_authority(host, request))
}
