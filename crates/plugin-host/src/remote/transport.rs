//! HTTP requests to plugin sources, and their limits.

use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, Response};
use piko_net::http_client::{HttpClient, Limits, retry_after};
use piko_net::tls::{ClientTlsConfig, LiveClientTls};
use piko_units::Backoff;
use url::Url;

use super::error::{RemoteError, is_transient};

/// The largest component in bytes, as for a file.
pub(super) const MAX_COMPONENT: usize = 128 << 20;

/// The limits for components. The timeout is enough for a 20 MB Python plugin at 1.5 Mbit/s.
const BLOBS: Limits = Limits { timeout: Duration::from_secs(120), max_body: MAX_COMPONENT };
/// The limits for manifests and tokens. The distribution specification expects manifests of up to 4 MiB.
const METADATA: Limits = Limits { timeout: Duration::from_secs(30), max_body: 4 << 20 };

/// Retries of a request to a server that is overloaded or failing.
const RETRIES: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), MAX_RETRY_DELAY);
/// A response that asks for a longer delay is final.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// An HTTP client that trusts the system's certificate authorities.
pub(super) struct Transport(HttpClient);

impl Transport {
    pub(super) fn for_blobs() -> Result<Transport, RemoteError> {
        Transport::new(BLOBS)
    }

    pub(super) fn for_metadata() -> Result<Transport, RemoteError> {
        Transport::new(METADATA)
    }

    fn new(limits: Limits) -> Result<Transport, RemoteError> {
        let tls = LiveClientTls::load(&ClientTlsConfig::default());
        Ok(Transport(HttpClient::new(tls.map_err(|e| RemoteError::Transport(e.to_string()))?, limits)))
    }

    pub(super) fn without_redirects(self) -> Transport {
        Transport(self.0.without_redirects())
    }

    /// Sends a request, and retries it while the status is transient.
    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, RemoteError> {
        for retries in 0..RETRIES {
            let response = self.send_once(request.clone()).await?;
            let delay = retry_after(response.headers()).unwrap_or_else(|| BACKOFF.delay(retries));
            if !is_transient(response.status()) || delay > MAX_RETRY_DELAY {
                return Ok(response);
            }
            tokio::time::sleep(delay).await;
        }
        self.send_once(request).await
    }

    async fn send_once(&self, request: Request<Bytes>) -> Result<Response<Bytes>, RemoteError> {
        self.0.send(request).await.map_err(|e| {
            // The client's hints name `tls` keys, which a plugin source does not have.
            let message = e.to_string().replace("tls.root_cas", "SSL_CERT_FILE");
            RemoteError::Transport(message.replace(", or set tls.server_name", ""))
        })
    }
}

pub(super) fn request(method: Method, url: &Url, body: Bytes) -> Result<Request<Bytes>, RemoteError> {
    let mut builder = Request::builder().uri(url.as_str());
    // Some registries respond with 411 to an empty POST without a length.
    if method == Method::POST {
        builder = builder.header(CONTENT_LENGTH, body.len());
    }
    builder.method(method).body(body).map_err(|e| RemoteError::Transport(format!("invalid URL: {e}")))
}

pub(super) fn is_loopback(url: &Url) -> bool {
    url.host_str().is_some_and(piko_net::dial::is_loopback_host)
}

/// Whether `registry` may direct a client to `url`. Plain HTTP must not leave this machine, and a registry elsewhere
/// must not reach the plain HTTP ports on it.
pub(super) fn may_follow(registry: &Url, url: &Url) -> bool {
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url) && is_loopback(registry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_followed_only_within_this_machine() {
        for (registry, url, expected) in [
            ("https://example.com", "https://auth.example.com", true),
            ("https://example.com", "http://example.com", false),
            ("https://example.com", "http://127.0.0.1", false),
            ("http://localhost", "http://[::1]:81", true),
            ("http://localhost", "http://example.com", false),
            ("http://localhost", "ftp://localhost", false),
        ] {
            let [registry, url] = [registry, url].map(|text| Url::parse(text).expect(text));
            assert_eq!(may_follow(&registry, &url), expected, "{registry} to {url}");
        }
    }
}
