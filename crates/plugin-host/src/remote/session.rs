//! Authenticated requests to one repository of a registry.

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use serde_json::Value;
use url::Url;

use super::challenge::Challenge;
use super::credentials::{Credentials, authorization};
use super::error::RemoteError;
use super::reference::{Reference, api_host};
use super::transport::{self, Transport};

/// The longest error code that is shown. The standard ones have up to 21 characters.
const MAX_CODE: usize = 40;

/// A request to a registry.
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Whether the request or its response carries a blob, which has higher limits.
    pub(super) is_blob: bool,
}

impl Call {
    pub(super) fn new(method: Method, url: Url) -> Call {
        Call { method, url, headers: HeaderMap::new(), body: Bytes::new(), is_blob: false }
    }
}

/// The clients and the login for one repository.
pub(super) struct Session {
    metadata: Transport,
    blobs: Transport,
    /// The URL of the registry's `/v2/`.
    base: Url,
    reference: Reference,
    /// The access to request in a token's scope, such as `pull,push`.
    actions: &'static str,
    /// The registry's challenge. It is only ever taken from the origin of `base`, because a redirect's target must not
    /// choose where the credentials go.
    challenge: Option<Challenge>,
    credentials: Option<Credentials>,
    authorization: Option<HeaderValue>,
}

impl Session {
    /// Contacts the registry and authenticates for `actions`, such as `pull,push`.
    pub(super) async fn open(reference: &Reference, actions: &'static str) -> Result<Session, RemoteError> {
        let metadata = Transport::for_metadata()?;
        let (base, response) = ping(&metadata, api_host(&reference.registry)).await?;
        let challenge = Challenge::find(response.headers());
        if challenge.is_none() && response.status() == StatusCode::UNAUTHORIZED {
            return Err(RemoteError::Protocol("neither a Basic nor a Bearer challenge"));
        }
        if challenge.is_none() && !response.status().is_success() {
            return Err(unexpected("GET /v2/", &response));
        }

        let mut session = Session {
            metadata,
            blobs: Transport::for_blobs()?,
            base,
            reference: reference.clone(),
            actions,
            challenge: None,
            credentials: None,
            authorization: None,
        };
        if let Some(challenge) = challenge {
            session.log_in(challenge).await?;
        }
        Ok(session)
    }

    async fn log_in(&mut self, challenge: Challenge) -> Result<(), RemoteError> {
        self.challenge = Some(challenge);
        self.credentials = Credentials::find(&self.reference).await?;
        self.authorization = self.authenticate().await?;
        Ok(())
    }

    /// Repeats a request without following redirects, to get the registry's own challenge. Some registries leave `/v2/`
    /// open and guard single repositories.
    async fn own_challenge(&self, call: &Call) -> Result<Option<Challenge>, RemoteError> {
        if call.url.origin() != self.base.origin() {
            return Ok(None);
        }
        let client = Transport::for_metadata()?.without_redirects();
        let response = client.send(self.request(call)?).await?;
        Ok(Challenge::find(response.headers()))
    }

    /// The URL of `path` within the repository.
    pub(super) fn url(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!("/v2/{}/{path}", self.reference.name));
        url
    }

    /// Sends a request. A 401 or 403 is an error; any other status is left to the caller.
    pub(super) async fn send(&mut self, call: Call) -> Result<Response<Bytes>, RemoteError> {
        let mut response = self.send_once(&call).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            // A token may last only a minute, which is less than an upload can take.
            if matches!(self.challenge, Some(Challenge::Bearer { .. })) {
                self.authorization = self.authenticate().await?;
                response = self.send_once(&call).await?;
            } else if self.challenge.is_none()
                && let Some(challenge) = self.own_challenge(&call).await?
            {
                self.log_in(challenge).await?;
                response = self.send_once(&call).await?;
            }
        }
        self.check_access(&response)?;
        Ok(response)
    }

    async fn send_once(&self, call: &Call) -> Result<Response<Bytes>, RemoteError> {
        let client = if call.is_blob { &self.blobs } else { &self.metadata };
        client.send(self.request(call)?).await
    }

    fn request(&self, call: &Call) -> Result<Request<Bytes>, RemoteError> {
        let mut request = transport::request(call.method.clone(), &call.url, call.body.clone())?;
        request.headers_mut().extend(call.headers.clone());
        // An upload location may be on another host, such as an object store.
        if let Some(value) = &self.authorization
            && call.url.origin() == self.base.origin()
        {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        Ok(request)
    }

    /// Returns the `Authorization` value that meets the current challenge.
    async fn authenticate(&self) -> Result<Option<HeaderValue>, RemoteError> {
        match &self.challenge {
            None => Ok(None),
            Some(Challenge::Basic) => Ok(self.credentials.as_ref().map(|found| found.basic.clone())),
            Some(Challenge::Bearer { realm, service }) => {
                self.token(realm, service.as_deref()).await.map(Some)
            }
        }
    }

    /// Requests a bearer token for the repository from the URL `realm`.
    async fn token(&self, realm: &str, service: Option<&str>) -> Result<HeaderValue, RemoteError> {
        let url = Url::parse(realm).ok().filter(|url| transport::may_follow(&self.base, url));
        let mut url = url.ok_or(RemoteError::Protocol("a token realm that is not an https:// URL"))?;
        if let Some(service) = service {
            url.query_pairs_mut().append_pair("service", service);
        }
        let scope = format!("repository:{}:{}", self.reference.name, self.actions);
        url.query_pairs_mut().append_pair("scope", &scope);

        let anonymous = transport::request(Method::GET, &url, Bytes::new())?;
        let mut request = anonymous.clone();
        if let Some(credentials) = &self.credentials {
            request.headers_mut().insert(AUTHORIZATION, credentials.basic.clone());
        }
        let mut response = self.metadata.send(request).await?;
        // Credentials that have expired, or are meant for another registry, must not fail a public pull.
        if self.credentials.is_some() && self.check_access(&response).is_err() {
            response = self.metadata.send(anonymous).await?;
        }
        self.check_access(&response)?;
        expect_success("the token request", &response)?;

        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let token =
            body["token"].as_str().filter(|token| !token.is_empty()).or(body["access_token"].as_str());
        token.and_then(|token| authorization("Bearer", token)).ok_or(RemoteError::Protocol("no valid token"))
    }

    fn check_access(&self, response: &Response<Bytes>) -> Result<(), RemoteError> {
        if !matches!(response.status().as_u16(), 401 | 403) {
            return Ok(());
        }
        Err(match &self.credentials {
            Some(credentials) => RemoteError::Denied(credentials.source.clone()),
            None => RemoteError::Unauthenticated,
        })
    }
}

/// Requests `/v2/`, and returns the URL that responded. A loopback registry may use either scheme.
async fn ping(client: &Transport, host: &str) -> Result<(Url, Response<Bytes>), RemoteError> {
    let base = |scheme: &str| Url::parse(&format!("{scheme}://{host}/v2/")).map_err(RemoteError::Url);
    let plain = base("http")?;
    let secure = base("https")?;
    if transport::is_loopback(&plain) {
        let request = transport::request(Method::GET, &plain, Bytes::new())?;
        // A TLS port responds to plain HTTP with 400, or closes the connection.
        if let Ok(response) = client.send(request).await
            && response.status() != StatusCode::BAD_REQUEST
        {
            return Ok((plain, response));
        }
    }
    let request = transport::request(Method::GET, &secure, Bytes::new())?;
    let response = client.send(request).await?;
    Ok((secure, response))
}

pub(super) fn expect_success(step: &'static str, response: &Response<Bytes>) -> Result<(), RemoteError> {
    if response.status().is_success() { Ok(()) } else { Err(unexpected(step, response)) }
}

/// Builds the error for an unexpected status. It reports only the registry's error code, because its free-form message
/// could echo credentials or forge log lines.
fn unexpected(step: &'static str, response: &Response<Bytes>) -> RemoteError {
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let code = body["errors"][0]["code"].as_str().unwrap_or_default();
    let is_code =
        (1..=MAX_CODE).contains(&code.len()) && code.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
    let status = response.status();
    RemoteError::Status {
        step,
        status: if is_code { format!("{status} ({code})") } else { status.to_string() },
    }
}
