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

/// The longest token, in bytes. Longer ones are rejected without a query to the identity provider.
const MAX_TOKEN: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    /// The path or query to append to the backend's URL.
    path: String,
    /// The plugin's own ID at the identity provider, which goes with the secret `client_secret`.
    client_id: Option<String>,
    /// A value that the token's `aud` must contain.
    audience: Option<String>,
    /// The scopes that the token must all have.
    scopes: Vec<String>,
    /// Header names, and the members of the introspection response that they carry.
    headers: BTreeMap<String, String>,
    /// Whether the service receives the `Authorization` header.
    forward_token: bool,
    /// How long a valid token is cached, unless it expires earlier.
    #[serde(deserialize_with = "config::duration")]
    cache_ttl: Duration,
    /// How long an invalid token is cached.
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

impl Settings {
    fn check(&self) -> Result<()> {
        if !self.path.is_empty() && !self.path.starts_with(['/', '?']) {
            return Err("path: must start with / or ?".into());
        }
        if let Some(name) = self.headers.keys().find(|name| !is_header_name(name)) {
            return Err(format!("headers: {name:?} is not a header name of letters, digits and -").into());
        }
        if let Some(scope) = self.scopes.iter().find(|scope| !is_scope(scope)) {
            return Err(format!("scopes: {scope:?} is not a scope; list each one separately").into());
        }
        Ok(())
    }

    /// Returns the `Authorization` header with which the plugin authenticates to the identity provider, if it has one.
    fn credentials(&self) -> Result<Option<String>> {
        let Some(id) = &self.client_id else {
            let secret = secrets::optional("client_secret")?;
            return Ok(secret.map(|secret| format!("Bearer {secret}")));
        };
        let secret = secrets::require("client_secret")?;
        // Both parts are form-encoded first (RFC 6749, section 2.3.1).
        let pair = format!("{}:{}", fetch::encode(id), fetch::encode(&secret));
        Ok(Some(format!("Basic {}", BASE64_STANDARD.encode(pair))))
    }
}

fn is_header_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// Returns whether `text` is one scope token (RFC 6749, section 3.3).
fn is_scope(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic() && !b"\"\\".contains(&b))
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
        settings.check()?;
        let credentials = settings.credentials()?;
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

    /// Returns the identity provider's description of a token, from the cache if possible.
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

/// Creates an error response as in RFC 6750, section 3.
fn challenge(status: u16, header: &str, message: &str) -> Response {
    Response::text(status, message).with_header("www-authenticate", header)
}

fn invalid_token() -> Response {
    challenge(401, r#"Bearer error="invalid_token""#, "the token is not valid\n")
}

#[cfg(test)]
mod tests;
