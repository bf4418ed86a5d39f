//! Sessions from an OpenID Connect provider's ID token and UserInfo endpoint.

use std::sync::Arc;

use piko_auth::{IdTokenError, IdTokenVerifier};
use serde_json::Value;

use super::discovery::{Metadata, Oidc};
use super::oauth::{Grant, Tokens};
use crate::error::LoginError;
use crate::seal::now;
use crate::session::claims::{Claims, Profile};
use crate::session::data::{Refresh, Session};

/// In seconds, for a token response without `expires_in`.
const DEFAULT_VALIDITY: u64 = 3600;

impl Oidc {
    pub(super) async fn redeem(&self, grant: Grant<'_>) -> Result<Session, LoginError> {
        let metadata = self.metadata(None).await?;
        let tokens = self.client.redeem(&metadata.token_endpoint, &grant).await?;
        let id_token = (tokens.id_token.as_deref())
            .ok_or_else(|| LoginError::unavailable("the token response has no ID token"))?;
        let claims = self.verify(&metadata, id_token, Some(grant.nonce)).await?;
        if grant.min_auth_time.is_some_and(|since| !IdTokenVerifier::has_authenticated_since(&claims, since))
        {
            return Err(LoginError::invalid(
                "invalid ID token: its auth_time is missing or older than auth_params.max_age",
            ));
        }
        if claims.get("_claim_names").is_some_and(|names| names.get("groups").is_some()) {
            tracing::warn!(
                issuer = self.issuer,
                "the provider left out a user's groups because there are too many; have it send only those of the \
                 application"
            );
        }
        let userinfo = self.userinfo(&metadata, &tokens, claims.get("sub")).await?;
        Ok(Session {
            created: now(),
            profile: Profile::new(claims, userinfo),
            refresh: next_refresh(&tokens, None),
            id_token: tokens.id_token,
        })
    }

    pub(super) async fn refresh(&self, session: &Session, token: &str) -> Result<Session, LoginError> {
        let metadata = self.metadata(None).await?;
        let tokens = self.client.refresh(&metadata.token_endpoint, token, session.subject()).await?;
        let refresh = next_refresh(&tokens, Some(token));
        match self.renew_profile(&metadata, session, &tokens).await {
            Ok(profile) => {
                let id_token = tokens.id_token.or_else(|| session.id_token.clone());
                Ok(Session { created: session.created, profile, id_token, refresh })
            }
            Err(LoginError::ProviderUnavailable(error)) => {
                tracing::warn!(%error, "cannot renew the claims of a login session");
                Ok(session.with_tokens(refresh))
            }
            Err(error) => Err(error),
        }
    }

    async fn renew_profile(
        &self,
        metadata: &Arc<Metadata>,
        session: &Session,
        tokens: &Tokens,
    ) -> Result<Profile, LoginError> {
        let subject = session.profile.claims.get("sub");
        let userinfo = self.userinfo(metadata, tokens, subject).await?;
        // The ID token is optional, and must be for the same user (OpenID Connect Core, section 12.2).
        let Some(id_token) = &tokens.id_token else { return Ok(session.profile.updated(userinfo)) };
        let claims = self.verify(metadata, id_token, None).await?;
        if claims.get("sub") != subject {
            return Err(LoginError::invalid("the refreshed ID token is for another user"));
        }
        Ok(Profile::new(claims, userinfo))
    }

    /// Returns all claims of a valid ID token.
    async fn verify(
        &self,
        metadata: &Arc<Metadata>,
        token: &str,
        nonce: Option<&str>,
    ) -> Result<Claims, LoginError> {
        let mut result = metadata.verifier.verify(token, nonce);
        if result == Err(IdTokenError::Signature) {
            result = self.metadata(Some(metadata)).await?.verifier.verify(token, nonce);
        }
        let claims = result.map_err(|error| LoginError::invalid(format!("invalid ID token: {error}")))?;
        with_subject(claims).ok_or_else(|| LoginError::invalid("invalid ID token: it has no subject"))
    }

    /// `None` if the provider offers this client no UserInfo as JSON. Rules that need those claims then deny.
    async fn userinfo(
        &self,
        metadata: &Metadata,
        tokens: &Tokens,
        subject: Option<&Value>,
    ) -> Result<Option<Claims>, LoginError> {
        let Some(url) = &metadata.userinfo_url else { return Ok(None) };
        let response = self
            .client
            .transport
            .get(url.as_str(), Some(&tokens.access_token), subject.and_then(Value::as_str))
            .await;
        let response = response
            .map_err(|outage| LoginError::unavailable(format!("UserInfo request failed: {outage}")))?;
        let status = response.status();
        let claims = if status.is_success() { serde_json::from_slice(response.body()).ok() } else { None };
        let Some(claims) = claims else {
            tracing::warn!(%status, "unusable UserInfo response; using only the ID token's claims");
            return Ok(None);
        };
        // OpenID Connect Core, section 5.3.2.
        let claims = with_subject(claims).filter(|claims| claims.get("sub") == subject);
        claims.map(Some).ok_or_else(|| LoginError::invalid("the UserInfo response is for another user"))
    }
}

/// The claims with `sub` as text, which some providers send as a number. `None` if there is none.
fn with_subject(mut claims: Claims) -> Option<Claims> {
    let subject = claims.get_mut("sub")?;
    if subject.is_number() {
        *subject = subject.to_string().into();
    }
    subject.as_str().is_some_and(|subject| !subject.trim().is_empty()).then_some(claims)
}

/// A provider that does not rotate refresh tokens may send none (RFC 6749, section 6).
fn next_refresh(tokens: &Tokens, current: Option<&str>) -> Option<Refresh> {
    let token = tokens.refresh_token.as_deref().or(current)?;
    Some(Refresh::new(token, tokens.expires_in.map_or(DEFAULT_VALIDITY, |seconds| seconds.max(1))))
}
