//! Requests to a provider, and the difference between its outages and its decisions.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{Request, Response, StatusCode, request};
use piko_net::http_client::{HttpClient, HttpError, Limits};
use piko_net::tls::LiveClientTls;

/// A browser waits for these requests. The largest responses list a user's groups.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(10), max_body: 1 << 20 };

pub(super) struct Transport(HttpClient);

/// The provider has not decided on a request. Any other response is its decision.
#[derive(Debug, thiserror::Error)]
pub(super) enum Outage {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("status {0}")]
    Status(StatusCode),
    #[error("cannot build the request: {0}")]
    Request(#[from] http::Error),
}

impl Transport {
    /// Follows no redirect, which could forward a code or the client secret to another server.
    pub(super) fn new(tls: LiveClientTls) -> Transport {
        Transport(HttpClient::new(tls, LIMITS).without_redirects())
    }

    pub(super) async fn get(&self, url: &str, access_token: Option<&str>) -> Result<Response<Bytes>, Outage> {
        let request = match access_token {
            Some(token) => Request::get(url).header(AUTHORIZATION, format!("Bearer {token}")),
            None => Request::get(url),
        };
        self.send(request, Bytes::new()).await
    }

    pub(super) async fn send(&self, head: request::Builder, body: Bytes) -> Result<Response<Bytes>, Outage> {
        let response = self.0.send(head.header(ACCEPT, "application/json").body(body)?).await?;
        match response.status() {
            status if status.is_server_error() || matches!(status.as_u16(), 408 | 429) => {
                Err(Outage::Status(status))
            }
            _ => Ok(response),
        }
    }
}
