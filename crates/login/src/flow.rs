//! The steps of a login.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::Response;
use serde::{Deserialize, Serialize};

use crate::browser::cookies::Cookies;
use crate::browser::request::LoginRequest;
use crate::browser::response::redirect;
use crate::config::{HANDOVER_PATH, ProviderKind};
use crate::error::LoginError;
use crate::login::Login;
use crate::provider::oauth::Grant;
use crate::seal::{Purpose, hash, now};
use crate::session::claims::has_unverified_email;

/// Seconds for the user to log in at the provider.
const FLOW_LIFETIME: u64 = 15 * 60;
/// Seconds for one redirect, including clock skew between nodes.
const HANDOVER_LIFETIME: u64 = 60;
/// The target travels in `state`, and providers limit the length of URLs.
const MAX_TARGET_LEN: usize = 1500;
/// A longer one waits in a cookie, in a response head that must fit the 4 KiB that NGINX buffers by default. Beyond
/// this, the browser returns to `/`.
const MAX_COOKIE_TARGET_LEN: usize = 2500;
/// 32 random bytes in Base64.
const FLOW_COOKIE_LEN: usize = 43;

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
    /// Hash of the target, if that is in a cookie.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    long_target: Option<String>,
    /// The creation time of the ended session that the browser had at the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaces: Option<u64>,
    /// With `max_age`, the earliest acceptable `auth_time`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    min_auth_time: Option<u64>,
}

impl Login {
    /// Redirects the browser to the provider.
    pub(crate) async fn start(
        &self,
        request: LoginRequest<'_>,
        origin: &str,
        replaces: Option<u64>,
    ) -> Result<Response<Bytes>, LoginError> {
        let mut url = self.provider.authorization_url().await?;
        let cookies = Cookies::of(request);
        // Reused, so that logins in several tabs do not invalidate each other.
        let cookie = cookies.flows().find(|value| is_token(value)).map_or_else(random_token, str::to_owned);
        let (target, long_target) = match request.target.len() {
            _ if !request.target.starts_with('/') => ("/", None),
            len if len <= MAX_TARGET_LEN => (request.target, None),
            len => ("/", (len <= MAX_COOKIE_TARGET_LEN).then_some(request.target)),
        };
        let flow = Flow {
            origin: origin.to_owned(),
            target: target.to_owned(),
            browser: hash(&cookie),
            nonce: random_token(),
            verifier: random_token(),
            long_target: long_target.map(hash),
            replaces,
            min_auth_time: self.config.max_age().map(|age| now().saturating_sub(age)),
        };
        let sealed = self.sealer.seal(Purpose::State, now() + FLOW_LIFETIME, &flow)?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.config.client_id)
            .append_pair("state", &format!("{}.{sealed}", self.name))
            // RFC 7636, section 4.2.
            .append_pair("code_challenge", &hash(&flow.verifier))
            .append_pair("code_challenge_method", "S256")
            .append_pair("redirect_uri", &self.config.redirect_uri(origin))
            .append_pair("scope", &self.config.scope())
            .extend_pairs((self.config.provider == ProviderKind::Oidc).then_some(("nonce", &flow.nonce)))
            .extend_pairs(&self.config.auth_params);
        let mut set_cookies = cookies.set_flow(&cookie, FLOW_LIFETIME);
        set_cookies.extend(long_target.and_then(|target| cookies.set_target(target, FLOW_LIFETIME)));
        redirect(url.as_str(), set_cookies)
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
        let long_target = cookies.target().filter(|target| flow.long_target == Some(hash(target)));
        // Absolute, because a browser would read a target such as `//example.com` as another host.
        let location = format!("{}{}", flow.origin, long_target.as_ref().unwrap_or(&flow.target));
        // Another tab has logged in, or this URL is opened again. A provider revokes the tokens of a code that it sees twice.
        let current = self.open(cookies, &flow.origin, now());
        if current.is_some_and(|entry| Some(entry.session.created) != flow.replaces) {
            return redirect(
                &location,
                long_target.and_then(|_| cookies.set_target("", 0)).into_iter().collect(),
            );
        }
        if !cookies.flows().any(|cookie| hash(cookie) == flow.browser) {
            return Err(LoginError::invalid(
                "this login was started in another browser, or cookies are blocked; open the page again",
            ));
        }
        let redirect_uri = &self.config.redirect_uri(&flow.origin);
        let grant = Grant {
            code,
            verifier: &flow.verifier,
            nonce: &flow.nonce,
            redirect_uri,
            min_auth_time: flow.min_auth_time,
        };
        let session = self.provider.redeem(grant).await?;
        if has_unverified_email(&session.profile.claims) {
            let subject = session.subject();
            tracing::warn!(
                login = self.name,
                subject,
                "the user's email address is not verified, so no rule accepts it"
            );
        }
        let entry = self.seal(session, &flow.origin)?;
        // The session and a long target do not fit one response head, so the browser comes here once more.
        let location =
            if long_target.is_some() { format!("{}{}", flow.origin, request.target) } else { location };
        redirect(&location, self.set_cookies(cookies, &entry))
    }
}

fn random_token() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

fn is_token(text: &str) -> bool {
    text.len() == FLOW_COOKIE_LEN && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
}
