//! Configuration of `proxy.auth`, `upstream.auth`, `admin.auth` and each tenant's `auth`.

use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

/// Token authentication for a port. Without a key, the port is open to everyone.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AuthConfig {
    /// Secret for HS256, HS384 and HS512 tokens: at least 32 bytes.
    pub hmac_secret_key: Secret,
    /// PEM-encoded public key for RS256, RS384 and RS512 tokens: at least 2048 bits.
    pub rsa_public_key: String,
    /// PEM-encoded public key for ES256 and ES384 tokens.
    pub ecdsa_public_key: String,
    /// Accept an HMAC secret of any length and RSA keys from 1024 bits, also in a JWKS, and log a warning. Tokens for
    /// such keys can be forged, so use this only until the tokens in the field are replaced.
    pub allow_weak_keys: bool,
    /// Value that `aud` must contain. Empty: not checked.
    pub audience: String,
    /// Value that `iss` must equal. Empty: not checked.
    pub issuer: String,
    /// Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh
    /// token is accepted if the issuer's clock is slightly ahead.
    pub leeway: Option<HumanDuration>,
    /// Keep tunnels open after the token that opened them expires.
    pub disable_disconnect_on_expiry: bool,
    /// Let a token without `piko.endpoints` access every endpoint of its tenant, as Piko does. If disabled, such a
    /// token can access none.
    pub allow_all_endpoints: bool,
    /// Forward the verified `Authorization` header to the service, which could then reuse the token. Applies to client
    /// ports. If disabled, it is removed. A header that was not verified here is always forwarded.
    pub forward_authorization: bool,
    /// Keys published by the token issuer, as an alternative to the keys above.
    pub jwks: JwksConfig,
}

/// A JSON Web Key Set (RFC 7517).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct JwksConfig {
    /// `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: disabled.
    pub endpoint: String,
    /// Interval between background refreshes. A token with an unknown `kid` triggers an early refresh, at most once
    /// every two seconds. A set without a usable key counts as a failed fetch. 0: one hour.
    pub cache_ttl: HumanDuration,
    /// How long cached keys stay valid beyond `cache_ttl` while fetches fail. 0: forever.
    pub stale_ttl: HumanDuration,
    /// Timeout for one fetch. 0: the default.
    #[serde(deserialize_with = "timeout_or_default")]
    pub timeout: HumanDuration,
    /// Follow the endpoint's redirects.
    pub follow_redirects: bool,
    /// File with a bearer token for the endpoint, such as a Kubernetes service account token. Read for every fetch.
    pub token_file: Option<PathBuf>,
    /// TLS settings for the endpoint, such as a private CA.
    pub tls: ClientTlsConfig,
}

impl Default for JwksConfig {
    fn default() -> Self {
        JwksConfig {
            endpoint: String::new(),
            cache_ttl: HumanDuration::secs(3600),
            // This is long enough to ride out a weekend outage.
            stale_ttl: HumanDuration::secs(72 * 3600),
            timeout: HumanDuration::secs(5),
            follow_redirects: true,
            token_file: None,
            tls: ClientTlsConfig::default(),
        }
    }
}

/// Reads a timeout of zero as the default, as Piko in Go does.
fn timeout_or_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<HumanDuration, D::Error> {
    let timeout = HumanDuration::deserialize(deserializer)?;
    if timeout.get().is_zero() {
        return Ok(JwksConfig::default().timeout);
    }
    Ok(timeout)
}

/// An unusable configured key: unreadable, too weak, or in conflict with another.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct KeyError {
    /// The configuration key relative to `auth`, such as `rsa_public_key` or `jwks.endpoint`.
    pub key: &'static str,
    message: String,
}

impl KeyError {
    pub(super) fn new(key: &'static str, message: impl Into<String>) -> Self {
        KeyError { key, message: message.into() }
    }
}

impl AuthConfig {
    /// Whether the port requires tokens.
    pub fn is_enabled(&self) -> bool {
        let texts = [&self.rsa_public_key, &self.ecdsa_public_key, &self.jwks.endpoint];
        !self.hmac_secret_key.is_empty() || texts.iter().any(|text| !text.is_empty())
    }
}
