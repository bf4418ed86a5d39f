//! Sessions from GitHub, which has OAuth 2 but no OpenID Connect. The claims come from its REST API.

use std::time::Duration;

use http::StatusCode;
use http::header::LINK;
use serde_json::Value;
use url::Url;

use super::github_claims::claims;
use super::oauth::{Client, Grant, TokenEndpoint, Tokens};
use super::transport::Outage;
use crate::error::LoginError;
use crate::seal::now;
use crate::session::claims::Profile;
use crate::session::data::{Refresh, Renewal, Session};

/// Seconds until the claims are fetched again.
const VALIDITY: u64 = 600;
/// Pages of 100 items. Memberships beyond them grant nothing.
const MAX_PAGES: usize = 30;
/// For all requests about one user. Other nodes wait a little longer for a refresh.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct GitHub {
    pub(super) client: Client,
    pub(super) authorization_url: Url,
    token_endpoint: TokenEndpoint,
    /// Without a trailing slash, like `api`.
    base: String,
    api: String,
}

impl GitHub {
    pub(super) fn new(client: Client, base: &str) -> Result<GitHub, url::ParseError> {
        let base = base.trim_end_matches('/').to_owned();
        let authorization_url = Url::parse(&format!("{base}/login/oauth/authorize"))?;
        let url = Url::parse(&format!("{base}/login/oauth/access_token"))?;
        let api = match url.host_str().unwrap_or_default() {
            host if host == "github.com" || host.ends_with(".ghe.com") => format!("https://api.{host}"),
            _ => format!("{base}/api/v3"),
        };
        let token_endpoint = TokenEndpoint { url, takes_secret_in_body: true };
        Ok(GitHub { client, authorization_url, token_endpoint, base, api })
    }

    pub(super) fn is_issuer(&self, issuer: &str) -> bool {
        issuer.strip_prefix(&self.base).is_some_and(|path| path.is_empty() || path.starts_with('/'))
    }

    /// Checks that the API is there: it refuses a request for the user that has no token.
    pub(super) async fn check(&self) -> Result<(), String> {
        let url = format!("{}/user", self.api);
        match self.client.transport.get(&url, None, None).await.map(|response| response.status()) {
            Ok(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) | Err(Outage::Throttled(_)) => Ok(()),
            Ok(status) => {
                Err(format!("{url}: status {status}; base_url must be the address of GitHub's web pages"))
            }
            Err(outage) => Err(format!("{url}: {outage}")),
        }
    }

    pub(super) async fn redeem(&self, grant: Grant<'_>) -> Result<Session, LoginError> {
        let tokens = self.client.redeem(&self.token_endpoint, &grant).await?;
        self.session(now(), None, first_refresh(tokens)).await
    }

    /// Fetches the claims again, with a new access token if the current one would not outlast them.
    pub(super) async fn refresh(&self, session: &Session, current: &Refresh) -> Result<Session, LoginError> {
        let Some(renewal) = current.renewal.as_ref().filter(|renewal| renewal.expires <= now() + VALIDITY)
        else {
            let next = Refresh { renewal: current.renewal.clone(), ..Refresh::new(&current.token, VALIDITY) };
            return self.session(session.created, session.subject(), next).await;
        };
        let next = first_refresh(
            self.client.refresh(&self.token_endpoint, &renewal.refresh_token, session.subject()).await?,
        );
        match self.session(session.created, session.subject(), next.clone()).await {
            Err(LoginError::ProviderUnavailable(error)) => {
                tracing::warn!(%error, "cannot renew the claims of a login session");
                Ok(session.with_tokens(Some(next)))
            }
            result => result,
        }
    }

    /// The session of the user of an access token.
    async fn session(
        &self,
        created: u64,
        subject: Option<&str>,
        refresh: Refresh,
    ) -> Result<Session, LoginError> {
        let token = refresh.token.as_str();
        let responses = async {
            let (user, _) = self.get("user", token, subject).await?;
            let subject = user["id"].as_u64().map(|id| id.to_string());
            let list = |path| self.list(path, token, subject.as_deref());
            let lists = tokio::try_join!(list("user/emails"), list("user/orgs"), list("user/teams"))?;
            Ok::<_, LoginError>((user, lists))
        };
        let responses = tokio::time::timeout(TIMEOUT, responses).await;
        let (user, (emails, orgs, teams)) = responses.map_err(|_| unavailable("it timed out"))??;
        let claims = claims(&user, &emails, &orgs, &teams)
            .ok_or_else(|| LoginError::invalid("GitHub's response names no user"))?;
        Ok(Session { created, profile: Profile::new(claims, None), id_token: None, refresh: Some(refresh) })
    }

    async fn list(&self, path: &str, token: &str, subject: Option<&str>) -> Result<Vec<Value>, LoginError> {
        let mut all = Vec::new();
        for page in 1..=MAX_PAGES {
            let (items, has_next) =
                self.get(&format!("{path}?per_page=100&page={page}"), token, subject).await?;
            match items {
                Value::Array(items) => all.extend(items),
                Value::Null if page == 1 => {}
                _ => return Err(unavailable(format!("page {page} of {path} is not a list"))),
            }
            if !has_next {
                break;
            }
        }
        Ok(all)
    }

    /// The resource, or null if the token may not read it, and whether it has another page.
    async fn get(&self, path: &str, token: &str, subject: Option<&str>) -> Result<(Value, bool), LoginError> {
        let url = format!("{}/{path}", self.api);
        let response = self.client.transport.get(&url, Some(token), subject).await.map_err(unavailable)?;
        let headers = response.headers();
        let body = serde_json::from_slice::<Value>(response.body()).ok().filter(|body| !body.is_null());
        match response.status() {
            status if status.is_success() => {
                let links = headers.get(LINK).and_then(|links| links.to_str().ok()).unwrap_or_default();
                Ok((body.ok_or_else(|| unavailable("it is not JSON"))?, links.contains("rel=\"next\"")))
            }
            StatusCode::UNAUTHORIZED => Err(LoginError::invalid("GitHub has revoked the user's token")),
            // GitHub's own refusals are JSON, unlike those of a proxy or a maintenance page.
            status @ (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) if body.is_some() => {
                tracing::warn!(path, %status, "GitHub withholds claims; check the login's scopes");
                Ok((Value::Null, false))
            }
            status => Err(unavailable(Outage::Status(status))),
        }
    }
}

/// The tokens of a GitHub App expire, and come with a refresh token that works once.
fn first_refresh(tokens: Tokens) -> Refresh {
    let expires = tokens.expires_in.map(|seconds| now().saturating_add(seconds));
    let renewal =
        tokens.refresh_token.zip(expires).map(|(refresh_token, expires)| Renewal { refresh_token, expires });
    let validity = match tokens.expires_in {
        Some(seconds) if renewal.is_some() => seconds.clamp(1, VALIDITY),
        _ => VALIDITY,
    };
    Refresh { renewal, ..Refresh::new(&tokens.access_token, validity) }
}

fn unavailable(cause: impl std::fmt::Display) -> LoginError {
    LoginError::unavailable(format!("request to GitHub's API failed: {cause}"))
}
