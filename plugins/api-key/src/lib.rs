//! API key authentication with per-key endpoints. The plugin passes the key's tenant to the service.

use piko_plugin_sdk::{Authentication, Plugin, Request, Response, Result, Verdict, json, metrics, plugin};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use wildmatch::WildMatch;

const CHALLENGE: &str = "Bearer";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    /// The header that carries the key. `authorization` expects `Bearer KEY`.
    #[serde(default = "key_header")]
    header: String,
    /// The header that passes the tenant to the service. Any value from the client is replaced.
    #[serde(default = "tenant_header")]
    tenant_header: String,
    keys: Vec<KeyConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyConfig {
    /// The key in plain text. Exactly one of `key` and `sha256` must be set.
    key: Option<String>,
    /// The key's SHA-256 in hexadecimal.
    sha256: Option<String>,
    tenant: String,
    /// Glob patterns of the endpoints that the key permits. By default, it permits all.
    #[serde(default = "everything")]
    endpoints: Vec<String>,
}

fn key_header() -> String {
    "x-api-key".into()
}

fn tenant_header() -> String {
    "x-tenant".into()
}

fn everything() -> Vec<String> {
    vec!["*".into()]
}

struct ApiKey {
    header: String,
    tenant_header: String,
    keys: Vec<Key>,
}

struct Key {
    digest: [u8; 32],
    tenant: String,
    /// The result of `on_authenticate` as JSON, prepared so that a request only copies it.
    claims: String,
    /// The endpoints that the key permits. `None` permits all, which saves the host call that reads the endpoint.
    endpoints: Option<Vec<WildMatch>>,
}

impl Key {
    fn new(index: usize, key: KeyConfig) -> Result<Key, String> {
        let error = |problem: &str| format!("keys[{index}]: {problem}");
        let digest = match (key.key, key.sha256) {
            (Some(key), None) if !key.is_empty() => Sha256::digest(key).into(),
            (None, Some(text)) => {
                let bytes = hex::decode(text).ok().and_then(|bytes| bytes.try_into().ok());
                bytes.ok_or_else(|| error("sha256 has 64 hexadecimal digits"))?
            }
            _ => return Err(error("has either `key` or `sha256`")),
        };
        let endpoints = if key.endpoints.iter().any(|glob| glob == "*") {
            None
        } else {
            Some(key.endpoints.iter().map(|glob| WildMatch::new(glob)).collect())
        };
        let claims = json!({"sub": key.tenant}).to_string();
        Ok(Key { digest, tenant: key.tenant, claims, endpoints })
    }
}

#[plugin]
impl Plugin for ApiKey {
    const AUTHENTICATE_REPLACES_REQUEST: bool = true;

    fn new(config: &piko_plugin_sdk::Config) -> Result<Self> {
        let config: Config = config.parse()?;
        if config.keys.is_empty() {
            return Err("keys: has none, so nobody could pass".into());
        }
        let keys = config.keys.into_iter().enumerate().map(|(index, key)| Key::new(index, key));
        Ok(ApiKey {
            header: config.header.to_ascii_lowercase(),
            tenant_header: config.tenant_header.to_ascii_lowercase(),
            keys: keys.collect::<Result<_, _>>()?,
        })
    }

    fn on_authenticate(&self, request: &Request) -> Result<Authentication> {
        let Some(value) = request.header_bytes(&self.header) else { return Ok(no_key()) };
        let Some(presented) = self.presented(&value) else { return Ok(no_key()) };
        let Some(key) = self.find(presented) else {
            // A JWT is left to its own method. A denial here would hide why that method refuses it, such as its expiry.
            if self.header == "authorization" && is_jwt(presented) {
                return Ok(no_key());
            }
            return Ok(Authentication::deny(unknown_key()));
        };
        Ok(match self.admit(request, key) {
            Ok(()) => Authentication::allow_json(&key.claims),
            Err(response) => Authentication::deny(response),
        })
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let Some(value) = request.header_bytes(&self.header) else {
            metrics::add("missing", 1);
            return Ok(unauthorized(format!("an API key is needed: {}\n", self.header)).into());
        };
        let Some(key) = self.find(self.presented(&value).unwrap_or_default()) else {
            return Ok(unknown_key().into());
        };
        Ok(match self.admit(request, key) {
            Ok(()) => Verdict::Next,
            Err(response) => response.into(),
        })
    }
}

impl ApiKey {
    /// Returns the key in a value of the configured header, or `None` if the header is `Authorization` and its scheme
    /// is not `Bearer`.
    fn presented<'v>(&self, value: &'v [u8]) -> Option<&'v [u8]> {
        if self.header == "authorization" { bearer(value) } else { Some(value) }
    }

    /// Checks that the key permits the request's endpoint, and replaces the key's header with the tenant's.
    fn admit(&self, request: &Request, key: &Key) -> Result<(), Response> {
        if let Some(globs) = &key.endpoints {
            let endpoint = request.endpoint().unwrap_or_default();
            if !globs.iter().any(|glob| glob.matches(&endpoint)) {
                metrics::add("not_permitted", 1);
                return Err(Response::text(403, "this API key is not for this endpoint\n"));
            }
        }
        let edited = request
            .remove_header(&self.header)
            .and_then(|()| request.set_header(&self.tenant_header, &key.tenant));
        edited.map_err(|_| {
            Response::text(500, format!("api-key: the header {} cannot be set\n", self.tenant_header))
        })
    }

    /// Finds the presented key. It compares against every key in constant time, so timing reveals nothing about them.
    fn find(&self, presented: &[u8]) -> Option<&Key> {
        let digest: [u8; 32] = Sha256::digest(presented).into();
        let mut found = None;
        for key in &self.keys {
            let differing_bits = key.digest.iter().zip(&digest).fold(0, |bits, (a, b)| bits | (a ^ b));
            if differing_bits == 0 {
                found = Some(key);
            }
        }
        found
    }
}

/// Returns the credentials after the case-insensitive `Bearer` scheme (RFC 9110, section 11.1).
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, key) = value.split_at_checked("Bearer ".len())?;
    if scheme.eq_ignore_ascii_case(b"Bearer ") { Some(key.trim_ascii()) } else { None }
}

/// Returns whether a bearer value has the form of a signed JWT, whose header starts with `{"` in base64.
fn is_jwt(value: &[u8]) -> bool {
    value.starts_with(b"eyJ") && value.split(|byte| *byte == b'.').count() == 3
}

fn unauthorized(message: String) -> Response {
    Response::new(401)
        .with_header("www-authenticate", CHALLENGE)
        .with_header("content-type", "text/plain; charset=utf-8")
        .with_body(message)
}

/// Counts a request with an unknown key, and returns the response to it.
fn unknown_key() -> Response {
    metrics::add("unknown", 1);
    unauthorized("unknown API key\n".into())
}

/// Counts a request without a key, and leaves it to the other methods of `any_of`.
fn no_key() -> Authentication {
    metrics::add("missing", 1);
    Authentication::skip_with_challenge(CHALLENGE)
}

#[cfg(test)]
mod tests;
