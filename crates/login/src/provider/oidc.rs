//! Requests to the token and UserInfo endpoints, and verification of their results.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION};
use openidconnect::core::{CoreErrorResponseType, CoreIdToken, CoreTokenResponse};
use openidconnect::{
    AuthorizationCode, ClaimsVerificationError, Nonce, OAuth2TokenResponse as _, PkceCodeVerifier,
    RedirectUrl, RefreshToken, RequestTokenError, StandardErrorResponse,
};
use serde_json::Value;

use super::discovery::{Metadata, Provider};
use super::transport::{Outage, describe};
use crate::error::{LoginError, error_code};
use crate::seal::now;
use crate::session::claims::{Claims, Profile};
use crate::session::data::{Refresh, Session};

/// In seconds, for a token response without `expires_in`.
const DEFAULT_VALIDITY: u64 = 3600;
/// Seconds until a refresh whose claims were unavailable is repeated.
const RETRY_DELAY: u64 = 5;

/// What it takes to redeem an authorization code.
pub(crate) struct Grant<'a> {
    pub(crate) code: &'a str,
    pub(crate) verifier: &'a str,
    pub(crate) nonce: &'a str,
    pub(crate) redirect_uri: RedirectUrl,
}

impl Provider {
    /// Redeems an authorization code for a new session.
    pub(crate) async fn redeem(&self, grant: Grant<'_>) -> Result<Session, LoginError> {
        let metadata = self.metadata(None).await?;
        let request = metadata
            .client
            .exchange_code(AuthorizationCode::new(grant.code.to_owned()))
            .map_err(|error| LoginError::unavailable(error.to_string()))?
            .set_pkce_verifier(PkceCodeVerifier::new(grant.verifier.to_owned()))
            .set_redirect_uri(Cow::Owned(grant.redirect_uri));
        let tokens = request.request_async(&self.transport).await.map_err(token_error)?;
        let id_token = tokens
            .extra_fields()
            .id_token()
            .ok_or_else(|| LoginError::unavailable("the token response has no ID token"))?;
        let claims = self.verify(&metadata, id_token, Some(grant.nonce)).await?;
        let userinfo = self.userinfo(&metadata, &tokens, claims.get("sub")).await?;
        Ok(Session {
            created: now(),
            profile: Profile::new(claims, userinfo),
            id_token: Some(id_token.to_string()),
            refresh: next_refresh(&tokens, None),
        })
    }

    /// Renews the claims of a session. Fails with [`LoginError::Invalid`] if the provider refuses, for any reason.
    pub(crate) async fn refresh(&self, session: &Session, token: &str) -> Result<Session, LoginError> {
        let metadata = self.metadata(None).await?;
        let refresh_token = RefreshToken::new(token.to_owned());
        let request = metadata
            .client
            .exchange_refresh_token(&refresh_token)
            .map_err(|error| LoginError::unavailable(error.to_string()))?;
        let tokens = request.request_async(&self.transport).await.map_err(refresh_error)?;
        let refresh = next_refresh(&tokens, Some(token));
        match self.renew_profile(&metadata, session, &tokens).await {
            Ok((profile, id_token)) => Ok(Session { created: session.created, profile, id_token, refresh }),
            // The provider may have rotated the token, so the session takes the new one. The old claims keep their expiry.
            Err(LoginError::ProviderUnavailable(error)) => {
                tracing::warn!(%error, "cannot renew the claims of a login session");
                let (tokens, retry_at) = (refresh.zip(session.refresh.as_ref()), now() + RETRY_DELAY);
                let refresh = tokens.map(|(new, old)| Refresh { token: new.token, retry_at, ..*old });
                Ok(Session { refresh, ..session.clone() })
            }
            Err(error) => Err(error),
        }
    }

    /// The profile and the ID token after a refresh.
    async fn renew_profile(
        &self,
        metadata: &Arc<Metadata>,
        session: &Session,
        tokens: &CoreTokenResponse,
    ) -> Result<(Profile, Option<String>), LoginError> {
        let subject = session.profile.claims.get("sub");
        let userinfo = self.userinfo(metadata, tokens, subject).await?;
        // The ID token is optional, and must be for the same user (OpenID Connect Core, section 12.2).
        let Some(id_token) = tokens.extra_fields().id_token() else {
            return Ok((session.profile.updated(userinfo), session.id_token.clone()));
        };
        let claims = self.verify(metadata, id_token, None).await?;
        if claims.get("sub") != subject {
            return Err(LoginError::invalid("the refreshed ID token is for another user"));
        }
        Ok((Profile::new(claims, userinfo), Some(id_token.to_string())))
    }

    /// Returns all claims of a valid ID token.
    async fn verify(
        &self,
        metadata: &Arc<Metadata>,
        token: &CoreIdToken,
        nonce: Option<&str>,
    ) -> Result<Claims, LoginError> {
        let mut result = validate(metadata, token, nonce);
        if matches!(result, Err(ClaimsVerificationError::SignatureVerification(_))) {
            // The provider may have rotated its keys.
            let current = self.metadata(Some(metadata)).await?;
            result = validate(&current, token, nonce);
        }
        result.map_err(|error| LoginError::invalid(format!("invalid ID token: {}", describe(&error))))?;
        let claims = payload(&token.to_string()).ok_or_else(|| LoginError::invalid("malformed ID token"))?;
        // OpenID Connect Core, section 3.1.3.7.
        let has_other_audiences =
            claims.get("aud").and_then(Value::as_array).is_some_and(|all| all.len() > 1);
        if has_other_audiences && claims.get("azp").and_then(Value::as_str) != Some(self.client_id.as_str()) {
            return Err(LoginError::invalid("the ID token was issued to another client"));
        }
        Ok(claims)
    }

    /// `None` if the provider offers this client no UserInfo as JSON. Rules that need those claims then deny.
    async fn userinfo(
        &self,
        metadata: &Metadata,
        tokens: &CoreTokenResponse,
        subject: Option<&Value>,
    ) -> Result<Option<Claims>, LoginError> {
        let Some(url) = &metadata.userinfo_url else { return Ok(None) };
        let failed = |cause: String| LoginError::unavailable(format!("UserInfo request failed: {cause}"));
        let request = http::Request::get(url.as_str())
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, format!("Bearer {}", tokens.access_token().secret()))
            .body(Bytes::new())
            .map_err(|error| failed(error.to_string()))?;
        let response = self.transport.send(request).await.map_err(|error| failed(error.to_string()))?;
        let status = response.status();
        let claims = serde_json::from_slice::<Claims>(response.body()).ok().filter(|_| status.is_success());
        match &claims {
            // OpenID Connect Core, section 5.3.2.
            Some(claims) if claims.get("sub") != subject => {
                return Err(LoginError::invalid("the UserInfo response is for another user"));
            }
            Some(_) => {}
            None => tracing::warn!(%status, "unusable UserInfo response; using only the ID token's claims"),
        }
        Ok(claims)
    }
}

/// Checks the signature, issuer, audience and expiry, and the nonce if there is one to expect.
fn validate(
    metadata: &Metadata,
    token: &CoreIdToken,
    nonce: Option<&str>,
) -> Result<(), ClaimsVerificationError> {
    let verifier = metadata.client.id_token_verifier().set_other_audience_verifier_fn(|_| true);
    match nonce {
        Some(nonce) => token.claims(&verifier, &Nonce::new(nonce.to_owned())).map(|_| ()),
        None => token.claims(&verifier, any_nonce).map(|_| ()),
    }
}

fn any_nonce(_: Option<&Nonce>) -> Result<(), String> {
    Ok(())
}

/// The claims as the provider wrote them. The typed ones omit those that are not standard, such as `groups`.
fn payload(token: &str) -> Option<Claims> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
}

/// A provider that does not rotate refresh tokens may send none (RFC 6749, section 6).
fn next_refresh(tokens: &CoreTokenResponse, current: Option<&str>) -> Option<Refresh> {
    let token = tokens.refresh_token().map(|token| token.secret().as_str()).or(current)?;
    let validity = tokens.expires_in().map_or(DEFAULT_VALIDITY, |validity| validity.as_secs().max(1));
    let issued = now();
    Some(Refresh { token: token.to_owned(), issued, expires: issued.saturating_add(validity), retry_at: 0 })
}

type TokenError = RequestTokenError<Outage, StandardErrorResponse<CoreErrorResponseType>>;

/// Providers disagree on the code for a refresh token that is no longer valid: Dex sends `invalid_request`.
fn refresh_error(error: TokenError) -> LoginError {
    let is_outage = match &error {
        RequestTokenError::Request(_) => true,
        RequestTokenError::ServerResponse(response) => {
            matches!(response.error().as_ref(), "server_error" | "temporarily_unavailable")
        }
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => false,
    };
    let error = token_error(error);
    if is_outage { error } else { LoginError::invalid(error.to_string()) }
}

fn token_error(error: TokenError) -> LoginError {
    let cause = match error {
        RequestTokenError::ServerResponse(response) => match error_code(response.error().as_ref()).as_str() {
            "invalid_grant" => {
                return LoginError::invalid("the provider rejected the login as expired or already used");
            }
            "invalid_client" => "invalid_client; check client_id and the client secret".to_owned(),
            code => code.to_owned(),
        },
        RequestTokenError::Request(error) => error.to_string(),
        // The parser's message may quote a token.
        RequestTokenError::Parse(error, _) => format!("malformed response at {}", error.path()),
        RequestTokenError::Other(message) => message,
    };
    LoginError::unavailable(format!("token request failed: {cause}"))
}
