//! The steps of a login and a logout.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{HeaderValue, Response};
use openidconnect::core::CoreAuthenticationFlow;
use openidconnect::{CsrfToken, Nonce, PkceCodeChallenge, RedirectUrl, Scope};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::browser::cookies::Cookies;
use crate::browser::request::LoginRequest;
use crate::browser::response::{redirect, text};
use crate::config::{CALLBACK_PATH, HANDOVER_PATH};
use crate::error::LoginError;
use crate::login::Login;
use crate::provider::tokens::Grant;
use crate::seal::{Purpose, now};
use crate::session::data::Session;

/// Seconds for the user to log in at the provider.
const FLOW_LIFETIME: u64 = 15 * 60;
/// Seconds for one redirect, including clock skew between nodes.
const HANDOVER_LIFETIME: u64 = 60;
/// The target travels in `state`, and providers limit the length of URLs. A longer one returns to `/`.
const MAX_TARGET_LEN: usize = 1500;
/// 32 random bytes in Base64.
const FLOW_COOKIE_LEN: usize = 43;

pub(crate) const LOGGED_OUT: &str = "You are logged out.\n";

/// A login in progress.
#[derive(Serialize, Deserialize)]
pub(crate) struct Flow {
    /// Where it started, and the only origin that can finish it.
    pub(crate) origin: String,
    target: String,
    /// Hash of the flow cookie.
    browser: String,
    nonce: String,
    verifier: String,
}

impl Login {
    /// Redirects the browser to the provider.
    pub(crate) async fn start(
        &self,
        request: LoginRequest<'_>,
        origin: &str,
    ) -> Result<Response<Bytes>, LoginError> {
        let metadata = self.provider.metadata(None).await?;
        let cookies = Cookies::of(request);
        // Reused, so that logins in several tabs do not invalidate each other.
        let cookie = cookies.flow().filter(|value| is_token(value)).map_or_else(random_token, str::to_owned);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let is_usable = request.target.starts_with('/') && request.target.len() <= MAX_TARGET_LEN;
        let flow = Flow {
            origin: origin.to_owned(),
            target: if is_usable { request.target } else { "/" }.to_owned(),
            browser: hash(&cookie),
            nonce: random_token(),
            verifier: verifier.secret().clone(),
        };
        let sealed = self.sealer.seal(Purpose::State, now() + FLOW_LIFETIME, &flow)?;
        let (state, nonce) = (CsrfToken::new(format!("{}.{sealed}", self.name)), Nonce::new(flow.nonce));
        let scopes = self.config.scopes.iter().filter(|scope| scope.as_str() != "openid");
        let (mut url, _, _) = metadata
            .client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, move || state, move || nonce)
            .add_scopes(scopes.cloned().map(Scope::new))
            .set_pkce_challenge(challenge)
            .set_redirect_uri(Cow::Owned(self.redirect_uri(origin)?))
            .url();
        url.query_pairs_mut().extend_pairs(&self.config.auth_params);
        redirect(url.as_str(), cookies.set_flow(&cookie, FLOW_LIFETIME))
    }

    /// Passes the code from the shared callback to the origin of the flow.
    pub(crate) fn hand_over(&self, flow: &Flow, code: &str) -> Result<Response<Bytes>, LoginError> {
        let sealed =
            self.sealer.seal(Purpose::Handover(&flow.origin), now() + HANDOVER_LIFETIME, &(flow, code))?;
        redirect(&format!("{}{HANDOVER_PATH}?state={}.{sealed}", flow.origin, self.name), Vec::new())
    }

    /// Creates the session. The caller has checked that the request is for the origin of the flow.
    pub(crate) async fn finish(
        &self,
        request: LoginRequest<'_>,
        flow: &Flow,
        code: &str,
    ) -> Result<Response<Bytes>, LoginError> {
        let cookies = Cookies::of(request);
        // Absolute, because a browser would read a target such as `//example.com` as another host.
        let location = format!("{}{}", flow.origin, flow.target);
        if cookies.flow().is_none_or(|cookie| hash(cookie) != flow.browser) {
            // Tabs that open together overwrite each other's first flow cookie.
            if self.open(cookies, &flow.origin, now()).is_some() {
                return redirect(&location, Vec::new());
            }
            return Err(LoginError::invalid(
                "this login was started in another browser, or cookies are blocked; open the page again",
            ));
        }
        let redirect_uri = self.redirect_uri(&flow.origin)?;
        let grant = Grant { code, verifier: &flow.verifier, nonce: &flow.nonce, redirect_uri };
        let session = self.provider.redeem(grant).await?;
        let entry = self.seal(session, &flow.origin)?;
        redirect(&location, self.set_cookies(cookies, &entry))
    }

    /// Continues a logout at the provider (OpenID Connect RP-Initiated Logout), if it supports that and is known.
    pub(crate) async fn log_out(
        &self,
        session: &Session,
        deletions: Vec<HeaderValue>,
    ) -> Result<Response<Bytes>, LoginError> {
        let metadata = self.provider.metadata(None).await.ok();
        let destination = self.config.logout_redirect.as_deref();
        let Some(mut url) = metadata.and_then(|metadata| metadata.end_session_url.clone()) else {
            return match destination {
                Some(destination) => redirect(destination, deletions),
                None => Ok(text(LOGGED_OUT, deletions)),
            };
        };
        url.query_pairs_mut()
            .append_pair("client_id", &self.config.client_id)
            .extend_pairs(session.id_token.as_deref().map(|token| ("id_token_hint", token)))
            .extend_pairs(destination.map(|destination| ("post_logout_redirect_uri", destination)));
        redirect(url.as_str(), deletions)
    }

    fn redirect_uri(&self, origin: &str) -> Result<RedirectUrl, LoginError> {
        let uri = self.config.callback.clone().unwrap_or_else(|| format!("{origin}{CALLBACK_PATH}"));
        RedirectUrl::new(uri).map_err(|_| LoginError::invalid("the request has an invalid host"))
    }
}

fn random_token() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

fn is_token(text: &str) -> bool {
    text.len() == FLOW_COOKIE_LEN && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
}

fn hash(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, text.as_bytes()))
}
