//! API key authentication with per-key endpoints. Passes the key's tenant to the service.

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
    /// The key in plain text. Mutually exclusive with `sha256`.
    key: Option<String>,
    /// The key's SHA-256 in hexadecimal.
    sha256: Option<String>,
    tenant: String,
    /// Glob patterns. Default: every endpoint.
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
    /// `None` permits all endpoints, which saves a host call.
    endpoints: Option<Vec<WildMatch>>,
}

impl Key {
    fn new(at: usize, key: KeyConfig) -> Result<Key, String> {
        let wrong = |what: &str| format!("keys[{at}]: {what}");
        let digest = match (key.key, key.sha256) {
            (Some(key), None) if !key.is_empty() => Sha256::digest(key).into(),
            (None, Some(text)) => {
                let bytes = hex::decode(text).ok().and_then(|bytes| bytes.try_into().ok());
                bytes.ok_or_else(|| wrong("sha256 has 64 hexadecimal digits"))?
            }
            _ => return Err(wrong("has either `key` or `sha256`")),
        };
        let all = key.endpoints.contains(&"*".into());
        let endpoints = (!all).then(|| key.endpoints.iter().map(|glob| WildMatch::new(glob)).collect());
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
        let keys = config.keys.into_iter().enumerate().map(|(at, key)| Key::new(at, key));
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
            // A denial would hide the reason for which the JWT's own method refuses it, such as its expiry.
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
    /// The key in a value of the header. None if that is `Authorization` with another scheme.
    fn presented<'v>(&self, value: &'v [u8]) -> Option<&'v [u8]> {
        if self.header == "authorization" { bearer(value) } else { Some(value) }
    }

    /// Checks that the key permits the request's endpoint, and replaces it with its tenant.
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

    /// Compares against every key in constant time, so timing reveals nothing about them.
    fn find(&self, presented: &[u8]) -> Option<&Key> {
        let digest: [u8; 32] = Sha256::digest(presented).into();
        let mut found = None;
        for key in &self.keys {
            let differs = key.digest.iter().zip(&digest).fold(0, |all, (a, b)| all | (a ^ b));
            if differs == 0 {
                found = Some(key);
            }
        }
        found
    }
}

/// The credentials after the case-insensitive `Bearer` scheme (RFC 9110, section 11.1).
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, key) = value.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(key.trim_ascii())
}

/// Whether a bearer value has the form of a signed JWT, whose header starts with `{"` in base64.
fn is_jwt(value: &[u8]) -> bool {
    value.starts_with(b"eyJ") && value.split(|byte| *byte == b'.').count() == 3
}

fn unauthorized(message: String) -> Response {
    Response::new(401)
        .with_header("www-authenticate", CHALLENGE)
        .with_header("content-type", "text/plain; charset=utf-8")
        .with_body(message)
}

fn unknown_key() -> Response {
    metrics::add("unknown", 1);
    unauthorized("unknown API key\n".into())
}

fn no_key() -> Authentication {
    metrics::add("missing", 1);
    Authentication::skip_with_challenge(CHALLENGE)
}

#[cfg(test)]
mod tests;
