//! The exchange with the identity provider.

mod discovery;
mod github;
mod github_claims;
pub(crate) mod oauth;
mod oidc;
mod throttle;
mod transport;

use piko_net::tls::LiveClientTls;
use piko_units::Secret;
use url::Url;

use crate::config::{LoginConfig, ProviderKind};
use crate::error::LoginError;
use crate::session::data::{Refresh, Session};
use discovery::Oidc;
use github::GitHub;
use oauth::{Client, Grant};

/// A provider, as seen by one registered client.
pub(crate) enum Provider {
    Oidc(Oidc),
    GitHub(GitHub),
}

impl Provider {
    /// Contacts nothing. `key` is the path of the login in the configuration.
    pub(crate) fn new(key: &str, config: &LoginConfig, secret: Secret) -> Result<Provider, String> {
        let tls = LiveClientTls::load(&config.tls).map_err(|e| format!("{key}.tls: {e}"))?;
        let client = Client::new(config.client_id.clone(), secret, tls);
        Ok(match config.provider {
            ProviderKind::Oidc => Provider::Oidc(Oidc::new(client, config)),
            ProviderKind::Github => Provider::GitHub(
                GitHub::new(client, config.provider_url()).map_err(|e| format!("{key}.base_url: {e}"))?,
            ),
        })
    }

    pub(crate) fn has_secret(&self, secret: &Secret) -> bool {
        match self {
            Provider::Oidc(Oidc { client, .. }) | Provider::GitHub(GitHub { client, .. }) => {
                client.secret == *secret
            }
        }
    }

    /// Whether the `iss` of an authorization response names this provider (RFC 9207).
    pub(crate) fn is_issuer(&self, issuer: &str) -> bool {
        match self {
            Provider::Oidc(oidc) => oidc.issuer == issuer,
            Provider::GitHub(github) => github.is_issuer(issuer),
        }
    }

    pub(crate) async fn authorization_url(&self) -> Result<Url, LoginError> {
        match self {
            Provider::Oidc(oidc) => Ok(oidc.metadata(None).await?.authorization_url.clone()),
            Provider::GitHub(github) => Ok(github.authorization_url.clone()),
        }
    }

    /// `None` if the provider has no RP-initiated logout, or is unavailable.
    pub(crate) async fn end_session_url(&self) -> Option<Url> {
        match self {
            Provider::Oidc(oidc) => oidc.metadata(None).await.ok()?.end_session_url.clone(),
            Provider::GitHub(_) => None,
        }
    }

    /// Redeems an authorization code for a new session.
    pub(crate) async fn redeem(&self, grant: Grant<'_>) -> Result<Session, LoginError> {
        match self {
            Provider::Oidc(oidc) => oidc.redeem(grant).await,
            Provider::GitHub(github) => github.redeem(grant).await,
        }
    }

    /// Renews the claims of a session. Fails with [`LoginError::Invalid`] if the provider refuses, for any reason.
    pub(crate) async fn refresh(&self, session: &Session, refresh: &Refresh) -> Result<Session, LoginError> {
        match self {
            Provider::Oidc(oidc) => oidc.refresh(session, &refresh.token).await,
            Provider::GitHub(github) => github.refresh(session, refresh).await,
        }
    }
}

impl LoginConfig {
    /// Checks one accepted value of a rule on a claim.
    ///
    /// # Errors
    /// If no user of the provider can match it.
    pub fn check_rule(&self, claim: &str, pattern: &str) -> Result<(), String> {
        match self.provider {
            ProviderKind::Oidc => Ok(()),
            ProviderKind::Github => github_claims::check_rule(claim, pattern),
        }
    }

    /// Fetches what a login needs from the provider, without credentials, and returns any warnings.
    ///
    /// # Errors
    /// The reason why no login could succeed.
    pub async fn check_provider(&self, key: &str) -> Result<Vec<String>, String> {
        match Provider::new(key, self, self.load_secret(key)?)? {
            Provider::Oidc(oidc) => Ok(oidc.discover().await?.warnings(self)),
            Provider::GitHub(github) => github.check().await.map(|()| Vec::new()),
        }
    }
}
