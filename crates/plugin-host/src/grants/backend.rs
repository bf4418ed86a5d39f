//! One backend of a plugin: request validation and metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Method, Request};
use percent_encoding::percent_decode_str;
use piko_net::http_client::{HttpClient, HttpError, Limits};
use piko_net::tls::LiveClientTls;
use sha2::{Digest as _, Sha256};
use tracing::warn;
use url::Url;

use super::coalesce::{Digest, Fetched};
use crate::config::grants::BackendConfig;
use crate::contract::bindings::api::fetch::{FetchError, FetchRequest};
use crate::contract::head::Generation;
use crate::contract::overlay::{MAX_BODY, checked_headers};
use crate::node::directory::SendError;
use crate::node::shared::Shared;

/// Maximum size of the path and query that a plugin appends, in bytes.
const MAX_PATH: usize = 8 << 10;

/// A server or an endpoint that a plugin may call with `fetch`.
pub(crate) struct Backend {
    name: String,
    target: Target,
    timeout: Duration,
    shared: Arc<Shared>,
}

enum Target {
    Url(Url, Box<HttpClient>),
    Endpoint(String),
}

/// A validated request.
pub(crate) struct Prepared {
    pub(crate) request: Request<Bytes>,
    /// The key under which identical requests share a response, if the plugin asked for that.
    pub(crate) digest: Option<Digest>,
}

impl Backend {
    pub(super) fn new(name: &str, config: &BackendConfig, shared: &Arc<Shared>) -> Result<Backend, String> {
        let timeout = config.timeout.into();
        let target = match config.parsed_url()? {
            Some(url) => {
                let tls = LiveClientTls::load(&config.tls).map_err(|e| e.to_string())?;
                let client = HttpClient::new(tls, Limits { timeout, max_body: MAX_BODY });
                Target::Url(url, Box::new(client.without_redirects()))
            }
            None => {
                let endpoint = shared.env.directory.endpoint(None, &config.endpoint);
                Target::Endpoint(endpoint.ok_or("endpoint is not a valid name")?)
            }
        };
        Ok(Backend { name: name.into(), target, timeout, shared: shared.clone() })
    }

    /// Validates a plugin's request, and resolves its path against the backend's URL.
    pub(crate) fn prepare(
        &self,
        fetch: FetchRequest,
        generation: Option<Generation>,
    ) -> Result<Prepared, FetchError> {
        if fetch.body.len() > MAX_BODY {
            return Err(FetchError::TooLarge);
        }
        let method = Method::try_from(fetch.method.as_str()).ok().filter(|method| method != Method::CONNECT);
        let method = method.ok_or(FetchError::InvalidRequest)?;
        let base = match &self.target {
            Target::Url(url, _) => Some(url),
            Target::Endpoint(_) => None,
        };
        let uri = join(base, &fetch.path).and_then(|uri| uri.parse().ok());
        let uri = uri.ok_or(FetchError::InvalidRequest)?;
        let headers = checked_headers(fetch.headers).map_err(|_| FetchError::InvalidRequest)?;

        // Only an endpoint can change its owner between configurations.
        let generation = match self.target {
            Target::Url(..) => None,
            Target::Endpoint(_) => generation,
        };
        let digest = fetch
            .coalesce
            .then(|| (digest(&self.name, &method, &fetch.path, &headers, &fetch.body), generation));

        let mut request = Request::new(fetch.body.into());
        if let Some(generation) = generation {
            request.extensions_mut().insert(generation);
        }
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        Ok(Prepared { request, digest })
    }

    /// Sends a prepared request, counts its result, and logs a failure.
    pub(crate) async fn send(self: Arc<Self>, request: Request<Bytes>) -> Fetched {
        let started = Instant::now();
        let result = match &self.target {
            Target::Url(_, client) => client.send(request).await.map_err(|e| match e {
                HttpError::Timeout(_) => SendError::Timeout,
                HttpError::TooLarge(_) => SendError::TooLarge,
                HttpError::Transport(reason) => SendError::Unreachable(reason),
            }),
            Target::Endpoint(endpoint) => {
                let response = self.shared.env.directory.send(endpoint, request, MAX_BODY);
                tokio::time::timeout(self.timeout, response).await.unwrap_or(Err(SendError::Timeout))
            }
        };

        let label = match &result {
            Ok(_) => "ok",
            Err(SendError::Timeout) => "timeout",
            Err(SendError::TooLarge) => "too_large",
            Err(SendError::Unreachable(_)) => "unreachable",
        };
        self.shared.fetched(&self.name, label, started.elapsed());
        if let Err(error) = &result
            && self.shared.may_log()
        {
            warn!(plugin = self.shared.name.as_str(), backend = self.name, %error, "backend request failed");
        }
        result.map(Arc::new)
    }
}

/// Appends the plugin's path and query to the backend's URL. Returns `None` if a server could resolve the result to a
/// path outside it.
fn join(base: Option<&Url>, suffix: &str) -> Option<String> {
    let (path, query) = suffix.split_once('?').unwrap_or((suffix, ""));
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    // Java servers ignore `;` and what follows it in a segment.
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    let is_valid = suffix.len() <= MAX_PATH
        && (path.is_empty() || path.starts_with('/'))
        && suffix.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
        && !decoded.split(['/', '\\']).any(is_dots);
    if !is_valid {
        return None;
    }

    let prefix = base.map_or("/", |base| &base[..url::Position::AfterPath]);
    let mut uri =
        if path.is_empty() { prefix.to_owned() } else { prefix.trim_end_matches('/').to_owned() + path };
    let base_query = base.and_then(Url::query).unwrap_or_default();
    let mut separator = '?';
    for part in [base_query, query] {
        if !part.is_empty() {
            uri.push(separator);
            uri.push_str(part);
            separator = '&';
        }
    }
    Some(uri)
}

/// Hashes a request. Each part is preceded by its length, so that different requests cannot yield the same input.
fn digest(backend: &str, method: &Method, path: &str, headers: &HeaderMap, body: &[u8]) -> [u8; 32] {
    let headers = headers.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]);
    let parts =
        [backend.as_bytes(), method.as_str().as_bytes(), path.as_bytes(), body].into_iter().chain(headers);
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part.len().to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn paths_are_appended() {
        for (base, suffix, expected) in [
            ("https://a.test/v1/", "", "https://a.test/v1/"),
            ("https://a.test/v1/", "/x?y=1", "https://a.test/v1/x?y=1"),
            ("https://a.test/v1?key=k", "?y=1", "https://a.test/v1?key=k&y=1"),
            ("https://a.test", "//b.test/", "https://a.test//b.test/"),
        ] {
            assert_eq!(join(Some(&base.parse().unwrap()), suffix).as_deref(), Some(expected));
        }
        assert_eq!(join(None, "?a").as_deref(), Some("/?a"));
        assert_eq!(join(None, "/a").as_deref(), Some("/a"));
    }

    #[test]
    fn a_path_cannot_leave_the_backend() {
        let base = "https://a.test/v1".parse().unwrap();
        for suffix in [
            "x",
            "@b.test",
            ".b.test",
            "/../x",
            "/%2e%2E/x",
            "/a\\..\\..\\x",
            "/..%2fx",
            "/..;/x",
            "/.\t./x",
            "/a#b",
        ] {
            assert_eq!(join(Some(&base), suffix), None, "{suffix}");
        }
    }
}
