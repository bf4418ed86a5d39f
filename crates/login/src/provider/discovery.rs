//! The provider's metadata and keys: fetched on first use, by one request at a time, with backoff after a failure.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use piko_auth::IdTokenVerifier;
use piko_units::Backoff;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::Url;

use super::oauth::{Client, TokenEndpoint};
use crate::config::{LoginConfig, LogoutMode, http_url};
use crate::error::{LoginError, excerpt};

/// How long a withdrawn key or endpoint may stay in use.
const MAX_AGE: Duration = Duration::from_secs(3600);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// The result of one discovery.
pub(super) struct Metadata {
    pub(super) authorization_url: Url,
    pub(super) token_endpoint: TokenEndpoint,
    pub(super) userinfo_url: Option<Url>,
    pub(super) end_session_url: Option<Url>,
    pub(super) verifier: IdTokenVerifier,
    scopes: Vec<String>,
    fetched: Instant,
}

#[derive(Default)]
struct Cache {
    metadata: Option<Arc<Metadata>>,
    retry_at: Option<Instant>,
    failures: u32,
    error: String,
}

/// An OpenID Connect provider.
pub(crate) struct Oidc {
    pub(super) client: Client,
    pub(super) issuer: String,
    discovery_url: String,
    /// Held during a fetch, so that concurrent requests share it.
    cache: Mutex<Cache>,
}

impl Oidc {
    pub(super) fn new(client: Client, config: &LoginConfig) -> Oidc {
        let issuer = config.issuer.clone();
        let standard = || format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let discovery_url = config.discovery_url.clone().unwrap_or_else(standard);
        Oidc { client, issuer, discovery_url, cache: Mutex::default() }
    }

    /// The current metadata, or the last known while the provider is down. Fetches again if the cache holds `outdated`.
    pub(super) async fn metadata(
        &self,
        outdated: Option<&Arc<Metadata>>,
    ) -> Result<Arc<Metadata>, LoginError> {
        let mut cache = self.cache.lock().await;
        let is_fresh = cache.metadata.as_ref().is_some_and(|cached| {
            cached.fetched.elapsed() < MAX_AGE && !outdated.is_some_and(|old| Arc::ptr_eq(old, cached))
        });
        if !is_fresh && cache.retry_at.is_none_or(|at| at <= Instant::now()) {
            match self.discover().await {
                Ok(metadata) => *cache = Cache { metadata: Some(Arc::new(metadata)), ..Cache::default() },
                Err(error) => {
                    tracing::warn!(issuer = self.issuer, %error, "OpenID Connect discovery failed");
                    cache.retry_at = Some(Instant::now() + BACKOFF.delay(cache.failures));
                    cache.failures = cache.failures.saturating_add(1);
                    cache.error = error;
                }
            }
        }
        cache
            .metadata
            .clone()
            .ok_or_else(|| LoginError::unavailable(format!("discovery failed: {}", cache.error)))
    }

    /// OpenID Connect Discovery, section 4.
    pub(super) async fn discover(&self) -> Result<Metadata, String> {
        let location = &self.discovery_url;
        let document: Value = serde_json::from_slice(&self.fetch(location).await?).unwrap_or_default();
        match document["issuer"].as_str() {
            Some(issuer) if issuer == self.issuer => {}
            Some(issuer) if issuer.contains("{tenantid}") => {
                return Err("the issuer stands for many tenants; put your tenant's ID in its place".into());
            }
            Some(issuer) => {
                return Err(format!("the provider's issuer is {:?}; use exactly that", excerpt(issuer)));
            }
            None => return Err(format!("{location} is not a discovery document")),
        }
        let optional = |name: &str| document[name].as_str().and_then(http_url);
        let required = |name: &str| optional(name).ok_or_else(|| format!("{location} has no valid {name}"));
        let list = |name: &str| -> Vec<&str> {
            document[name].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
        };
        let methods = list("token_endpoint_auth_methods_supported");
        let algorithms = list("id_token_signing_alg_values_supported");
        let hmacs = algorithms.iter().filter(|name| name.starts_with("HS")).count();
        let secret = Some(self.client.secret.expose()).filter(|secret| hmacs > 0 && !secret.is_empty());
        // Authentik without a signing key publishes none.
        let keys = match secret.is_some() && hmacs == algorithms.len() {
            true => None,
            false => Some(self.fetch(required("jwks_uri")?.as_str()).await?),
        };
        Ok(Metadata {
            authorization_url: required("authorization_endpoint")?,
            token_endpoint: TokenEndpoint {
                url: required("token_endpoint")?,
                // Basic is the default (section 3).
                takes_secret_in_body: methods.contains(&"client_secret_post")
                    && !methods.contains(&"client_secret_basic"),
            },
            userinfo_url: optional("userinfo_endpoint"),
            end_session_url: optional("end_session_endpoint"),
            verifier: IdTokenVerifier::new(&self.issuer, &self.client.id, keys.as_deref(), secret)
                .map_err(|error| format!("jwks_uri: {error}"))?,
            scopes: list("scopes_supported").into_iter().map(str::to_owned).collect(),
            fetched: Instant::now(),
        })
    }

    async fn fetch(&self, url: &str) -> Result<Bytes, String> {
        match self.client.transport.get(url, None, None).await {
            Ok(response) if response.status().is_success() => Ok(response.into_body()),
            Ok(response) => Err(format!("{url}: status {}", response.status())),
            Err(outage) => Err(format!("{url}: {outage}")),
        }
    }
}

impl Metadata {
    /// The settings that the provider does not announce support for.
    pub(super) fn warnings(&self, config: &LoginConfig) -> Vec<String> {
        let unknown =
            config.scopes.iter().filter(|scope| !self.scopes.is_empty() && !self.scopes.contains(scope));
        let mut all: Vec<_> =
            unknown.map(|scope| format!("the provider does not list the scope {scope}")).collect();
        if config.logout_redirect.is_some()
            && config.logout == LogoutMode::Provider
            && self.end_session_url.is_none()
        {
            all.push("the provider has no end_session_endpoint, so its own session outlasts a logout".into());
        }
        all
    }
}
