//! The provider's metadata and keys: fetched on first use, by one request at a time, with backoff after a failure.

use std::sync::Arc;
use std::time::Duration;

use openidconnect::core::{CoreClient, CoreClientAuthMethod};
use openidconnect::{
    AuthType, ClientId, ClientSecret, EndpointMaybeSet, EndpointNotSet, EndpointSet, IssuerUrl,
    ProviderMetadataWithLogout,
};
use piko_net::tls::LiveClientTls;
use piko_units::{Backoff, Secret};
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::Url;

use super::transport::{Transport, describe};
use crate::config::LoginConfig;
use crate::error::LoginError;

/// How long a withdrawn key or endpoint may stay in use.
const MAX_AGE: Duration = Duration::from_secs(3600);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

type OidcClient = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The result of one discovery.
pub(crate) struct Metadata {
    pub(crate) client: OidcClient,
    pub(crate) userinfo_url: Option<Url>,
    pub(crate) end_session_url: Option<Url>,
    fetched: Instant,
}

#[derive(Default)]
struct Cache {
    metadata: Option<Arc<Metadata>>,
    retry_at: Option<Instant>,
    failures: u32,
    error: String,
}

/// A provider, as seen by one registered client.
pub(crate) struct Provider {
    pub(super) transport: Transport,
    pub(super) client_id: String,
    issuer: IssuerUrl,
    secret: Secret,
    /// Held during a fetch, so that concurrent requests share it.
    cache: Mutex<Cache>,
}

impl Provider {
    pub(crate) fn new(key: &str, config: &LoginConfig, secret: Secret) -> Result<Provider, String> {
        let issuer = IssuerUrl::new(config.issuer.clone()).map_err(|e| format!("{key}.issuer: {e}"))?;
        let tls = LiveClientTls::load(&config.tls).map_err(|e| format!("{key}.tls: {e}"))?;
        let (transport, client_id) = (Transport::new(tls), config.client_id.clone());
        Ok(Provider { transport, client_id, issuer, secret, cache: Mutex::default() })
    }

    pub(crate) fn has_secret(&self, secret: &Secret) -> bool {
        self.secret == *secret
    }

    /// The current metadata, or the last known while the provider is down. Fetches again if the cache holds `outdated`.
    pub(crate) async fn metadata(
        &self,
        outdated: Option<&Arc<Metadata>>,
    ) -> Result<Arc<Metadata>, LoginError> {
        let mut cache = self.cache.lock().await;
        let is_fresh = cache.metadata.as_ref().is_some_and(|cached| {
            cached.fetched.elapsed() < MAX_AGE && !outdated.is_some_and(|old| Arc::ptr_eq(old, cached))
        });
        if !is_fresh && cache.retry_at.is_none_or(|at| at <= Instant::now()) {
            match self.fetch().await {
                Ok(metadata) => *cache = Cache { metadata: Some(Arc::new(metadata)), ..Cache::default() },
                Err(error) => {
                    tracing::warn!(issuer = self.issuer.as_str(), %error, "OpenID Connect discovery failed");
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

    async fn fetch(&self) -> Result<Metadata, String> {
        let document = ProviderMetadataWithLogout::discover_async(self.issuer.clone(), &self.transport)
            .await
            .map_err(|error| describe(&error))?;
        // Basic is the default (OpenID Connect Discovery, section 3).
        let needs_body = document.token_endpoint_auth_methods_supported().is_some_and(|methods| {
            !methods.contains(&CoreClientAuthMethod::ClientSecretBasic)
                && methods.contains(&CoreClientAuthMethod::ClientSecretPost)
        });
        let userinfo_url = document.userinfo_endpoint().map(|endpoint| endpoint.url().clone());
        let end_session_url = document
            .additional_metadata()
            .end_session_endpoint
            .as_ref()
            .map(|endpoint| endpoint.url().clone());
        let secret = (!self.secret.is_empty()).then(|| ClientSecret::new(self.secret.expose().to_owned()));
        let client =
            CoreClient::from_provider_metadata(document, ClientId::new(self.client_id.clone()), secret)
                .set_auth_type(if needs_body { AuthType::RequestBody } else { AuthType::BasicAuth });
        Ok(Metadata { client, userinfo_url, end_session_url, fetched: Instant::now() })
    }
}
