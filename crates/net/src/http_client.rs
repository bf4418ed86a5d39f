//! Outbound HTTP client of a node, for key sets, trace collectors and any other server that it calls.
//!
//! All such requests share one behavior: a `User-Agent`, the proxy variables (`HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY`,
//! `NO_PROXY`), TLS files that reload, a timeout, a response size limit, and errors that show their cause. Credentials
//! in the URL are sent as basic auth and never appear in an error.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderValue, Request, Response};
use parking_lot::Mutex;
use reqwest::redirect::{Action, Attempt, Policy};
use reqwest::{Client, Url};
use rustls::ClientConfig;

use crate::tls::{LiveClientTls, describe};

const USER_AGENT: &str = concat!("piko/", env!("CARGO_PKG_VERSION"));
const MAX_REDIRECTS: usize = 5;
/// How long an unwanted response body is drained, so that its connection can be reused.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(250);

/// Bounds on one request.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The time limit for the whole exchange, including redirects and the response body.
    pub timeout: Duration,
    /// Largest response body, in bytes.
    pub max_body: usize,
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// [`Limits::timeout`] passed.
    #[error("no complete response within {0:?}")]
    Timeout(Duration),
    /// The response exceeds [`Limits::max_body`].
    #[error("response body is larger than {0} bytes")]
    TooLarge(usize),
    /// Resolving, connecting, TLS, a redirect or the protocol failed.
    #[error("{0}")]
    Transport(String),
}

/// An HTTP/1.1 client with a connection pool per thread.
#[derive(Debug)]
pub struct HttpClient {
    tls: LiveClientTls,
    limits: Limits,
    follows_redirects: bool,
    /// The pools of each thread. A connection is driven by the runtime that opened it. With a shared pool, a request
    /// would often have to wake another worker and be woken by it.
    pools: Mutex<HashMap<ThreadId, Pools>>,
}

/// The clients for one version of the TLS files.
#[derive(Debug, Clone)]
struct Pools {
    tls: Arc<ClientConfig>,
    /// The client that follows the proxy variables.
    proxied: Client,
    /// The client for loopback hosts, which a proxy cannot reach.
    direct: Client,
}

impl HttpClient {
    /// Creates a client that follows redirects. It opens no connection until the first request.
    pub fn new(tls: LiveClientTls, limits: Limits) -> HttpClient {
        HttpClient { tls, limits, follows_redirects: true, pools: Mutex::default() }
    }

    /// Returns redirects like any other response, for callers that must reach only one server.
    pub fn without_redirects(self) -> HttpClient {
        HttpClient { follows_redirects: false, ..self }
    }

    /// Sends a request and buffers the response, whatever its status.
    ///
    /// # Errors
    /// If no complete response arrives within the limits.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let timeout = self.limits.timeout;
        let exchange = async {
            let mut received = self.start(request).await?;
            let body = self.read_body(&mut received).await?;
            Ok(head_of(&mut received).map(|()| body))
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| HttpError::Timeout(timeout))?
    }

    /// Sends a request and discards the response's body, whatever its size.
    ///
    /// # Errors
    /// If no response head arrives within the timeout.
    pub async fn send_for_head(&self, request: Request<Bytes>) -> Result<Response<()>, HttpError> {
        let timeout = self.limits.timeout;
        let received = tokio::time::timeout(timeout, self.start(request)).await;
        let mut received = received.map_err(|_| HttpError::Timeout(timeout))??;
        // The body is drained only so that the connection can be reused.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, self.read_body(&mut received)).await;
        Ok(head_of(&mut received))
    }

    async fn start(&self, request: Request<Bytes>) -> Result<reqwest::Response, HttpError> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string())
            .map_err(|e| HttpError::Transport(format!("invalid URL: {e}")))?;
        let pools = self.pools()?;
        let client = if is_loopback(&url) { pools.direct } else { pools.proxied };
        let mut request = client.request(head.method, url).headers(head.headers);
        if !body.is_empty() {
            request = request.body(body);
        }
        Ok(request.send().await?)
    }

    async fn read_body(&self, received: &mut reqwest::Response) -> Result<Bytes, HttpError> {
        let mut body = BytesMut::new();
        while let Some(chunk) = received.chunk().await? {
            if body.len() + chunk.len() > self.limits.max_body {
                return Err(HttpError::TooLarge(self.limits.max_body));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.freeze())
    }

    /// Returns the calling thread's clients, which are rebuilt if the TLS files have changed.
    fn pools(&self) -> Result<Pools, HttpError> {
        let tls = self.tls.current().config;
        let mut pools = self.pools.lock();
        let thread = thread::current().id();
        if let Some(current) = pools.get(&thread).filter(|pools| Arc::ptr_eq(&pools.tls, &tls)) {
            return Ok(current.clone());
        }

        let builder = || {
            let builder = Client::builder().tls_backend_preconfigured(ClientConfig::clone(&tls));
            let policy = if self.follows_redirects { Policy::custom(redirect) } else { Policy::none() };
            builder.user_agent(USER_AGENT).referer(false).redirect(policy)
        };
        let proxied = builder().build()?;
        let direct = builder().no_proxy().build()?;
        let rebuilt = Pools { tls, proxied, direct };
        pools.insert(thread, rebuilt.clone());
        Ok(rebuilt)
    }
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> HttpError {
        HttpError::Transport(describe(&error.without_url()))
    }
}

fn head_of(received: &mut reqwest::Response) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = received.status();
    *response.headers_mut() = std::mem::take(received.headers_mut());
    response
}

/// The `Authorization` value for the content of a token file (RFC 6750, section 2.1).
///
/// # Errors
/// If the content is not one line of text.
pub fn bearer(token: &str) -> Result<HeaderValue, &'static str> {
    let value = HeaderValue::try_from(format!("Bearer {}", token.trim()).into_bytes());
    let mut value = value.map_err(|_| "expected one line with a token")?;
    value.set_sensitive(true);
    Ok(value)
}

/// The delay that `Retry-After` asks for, in seconds or as a date (RFC 9110, section 10.2.3).
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = httpdate::parse_http_date(value).ok()?;
    Some(date.duration_since(SystemTime::now()).unwrap_or_default())
}

fn redirect(attempt: Attempt<'_>) -> Action {
    let was_https = attempt.previous().iter().any(|url| url.scheme() == "https");
    if was_https && attempt.url().scheme() != "https" {
        attempt.error("refused a redirect from https to http")
    } else if attempt.previous().len() > MAX_REDIRECTS {
        attempt.error(format!("more than {MAX_REDIRECTS} redirects"))
    } else {
        attempt.follow()
    }
}

fn is_loopback(url: &Url) -> bool {
    url.host_str().is_some_and(crate::dial::is_loopback_host)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let delay = |value: &str| retry_after(&HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]));
        assert_eq!(delay("120"), Some(Duration::from_secs(120)));
        assert_eq!(delay("Sun, 06 Nov 1994 08:49:37 GMT"), Some(Duration::ZERO));
        assert!(delay("Fri, 01 Jan 2100 00:00:00 GMT").unwrap() > Duration::from_secs(86_400));
        assert_eq!(delay("soon"), None);
    }
}
