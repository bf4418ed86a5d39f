//! Bearer token authentication by OAuth 2.0 token introspection (RFC 7662).

mod token;

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use piko_plugin_sdk::{
    Authentication, Config, Plugin, Request, Response, Result, Verdict, cache, config, fetch, metrics,
    plugin, secrets,
};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use token::Token;

/// Longer tokens are rejected without asking the identity provider.
const MAX_TOKEN: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    /// Appended to the backend's URL.
    path: String,
    client_id: Option<String>,
    audience: Option<String>,
    scopes: Vec<String>,
    /// Header names, and the members of the introspection response that they carry.
    headers: BTreeMap<String, String>,
    forward_token: bool,
    #[serde(deserialize_with = "config::duration")]
    cache_ttl: Duration,
    #[serde(deserialize_with = "config::duration")]
    negative_ttl: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        let mut headers = BTreeMap::new();
        for (header, member) in [("subject", "sub"), ("scope", "scope"), ("client-id", "client_id")] {
            headers.insert(format!("x-auth-{header}"), member.to_owned());
        }
        Settings {
            path: String::new(),
            client_id: None,
            audience: None,
            scopes: Vec::new(),
            headers,
            forward_token: true,
            cache_ttl: Duration::from_secs(60),
            negative_ttl: Duration::from_secs(5),
        }
    }
}

struct Introspect {
    settings: Settings,
    /// The `Authorization` header for the identity provider.
    credentials: Option<String>,
}

#[plugin]
impl Plugin for Introspect {
    const AUTHENTICATE_REPLACES_REQUEST: bool = true;

    fn new(config: &Config) -> Result<Self> {
        let settings: Settings = config.parse()?;
        if !settings.path.is_empty() && !settings.path.starts_with(['/', '?']) {
            return Err("path: must start with / or ?".into());
        }
        let is_header =
            |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if let Some(name) = settings.headers.keys().find(|name| !is_header(name)) {
            return Err(format!("headers: {name:?} is not a header name of letters, digits and -").into());
        }
        // RFC 6749, section 3.3.
        let is_scope =
            |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_graphic() && !b"\"\\".contains(&b));
        if let Some(scope) = settings.scopes.iter().find(|scope| !is_scope(scope)) {
            return Err(format!("scopes: {scope:?} is not a scope; list each one separately").into());
        }
        let credentials = match &settings.client_id {
            // RFC 6749, section 2.3.1: both parts are form-encoded first.
            Some(id) => {
                let pair =
                    format!("{}:{}", fetch::encode(id), fetch::encode(&secrets::require("client_secret")?));
                Some(format!("Basic {}", BASE64_STANDARD.encode(pair)))
            }
            None => secrets::optional("client_secret")?.map(|secret| format!("Bearer {secret}")),
        };
        Ok(Introspect { settings, credentials })
    }

    fn on_authenticate(&self, request: &Request) -> Result<Authentication> {
        let Some(bearer) = request.authorization("Bearer") else {
            return Ok(Authentication::skip_with_challenge("Bearer"));
        };
        match self.admit(request, &bearer)? {
            Ok(token) => Authentication::allow(&token.into_claims()?),
            Err(denial) => Ok(Authentication::deny(denial)),
        }
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let Some(bearer) = request.authorization("Bearer") else {
            return Ok(challenge(401, "Bearer", "a bearer token is required\n").into());
        };
        match self.admit(request, &bearer)? {
            Ok(_) => Ok(Verdict::Next),
            Err(denial) => Ok(denial.into()),
        }
    }
}

impl Introspect {
    /// Checks the token and sets the identity headers. The inner error is the response to a token that is refused.
    fn admit(&self, request: &Request, bearer: &str) -> Result<Result<Token, Response>> {
        let settings = &self.settings;
        if bearer.len() > MAX_TOKEN {
            return Ok(Err(invalid_token()));
        }
        let token = self.introspect(bearer)?;
        if !token.is_valid(settings.audience.as_deref()) {
            return Ok(Err(invalid_token()));
        }
        if !settings.scopes.iter().all(|scope| token.has_scope(scope)) {
            let header =
                format!(r#"Bearer error="insufficient_scope", scope="{}""#, settings.scopes.join(" "));
            return Ok(Err(challenge(403, &header, "the token lacks a required scope\n")));
        }
        // Every identity header is replaced or removed, so that the client cannot supply one.
        for (header, member) in &settings.headers {
            match token.header_value(member) {
                Some(value) => request.set_header(header, value)?,
                None => request.remove_header(header)?,
            }
        }
        if !settings.forward_token {
            request.remove_header("authorization")?;
        }
        Ok(Ok(token))
    }

    fn introspect(&self, bearer: &str) -> Result<Token> {
        let key = hex::encode(Sha256::digest(bearer));
        if let Some(cached) = cache::get(&key) {
            metrics::add("cache_hits", 1);
            return Token::parse(&cached);
        }
        metrics::add("cache_misses", 1);
        let mut request = fetch::post("idp", &self.settings.path)
            .header("accept", "application/json")
            .form(&[("token", bearer), ("token_type_hint", "access_token")]);
        if let Some(credentials) = &self.credentials {
            request = request.header("authorization", credentials);
        }
        let response = request.coalesce().send()?.error_for_status()?;
        let token = Token::parse(&response.body)?;
        let ttl = if token.is_valid(None) {
            self.settings.cache_ttl.min(token.remaining())
        } else {
            self.settings.negative_ttl
        };
        cache::set(&key, &response.body, ttl);
        Ok(token)
    }
}

/// An error response as in RFC 6750, section 3.
fn challenge(status: u16, header: &str, message: &str) -> Response {
    Response::text(status, message).with_header("www-authenticate", header)
}

fn invalid_token() -> Response {
    challenge(401, r#"Bearer error="invalid_token""#, "the token is not valid\n")
}

#[cfg(test)]
mod tests;
