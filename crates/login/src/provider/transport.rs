//! The node's HTTP client, adapted to `openidconnect`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use piko_net::http_client::{HttpClient, HttpError, Limits};
use piko_net::tls::LiveClientTls;
use serde_json::Value;

/// A browser waits for these requests. Key sets, the largest responses, are a few KiB.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(10), max_body: 1 << 20 };

pub(super) struct Transport(HttpClient);

impl Transport {
    /// Follows no redirect, which could forward a code or the client secret to another server.
    pub(super) fn new(tls: LiveClientTls) -> Transport {
        Transport(HttpClient::new(tls, LIMITS).without_redirects())
    }

    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Outage> {
        let response = self.0.send(request).await?;
        match response.status() {
            status if status.is_server_error() || matches!(status.as_u16(), 408 | 429) => {
                Err(Outage::Status(status))
            }
            _ => Ok(response),
        }
    }
}

/// The provider has not decided on a request. Any other response is its decision.
#[derive(Debug, thiserror::Error)]
pub(super) enum Outage {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("status {0}")]
    Status(StatusCode),
}

impl<'c> AsyncHttpClient<'c> for Transport {
    type Error = Outage;
    type Future = BoxFuture<'c, Result<HttpResponse, Outage>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let response = self.send(request.map(Bytes::from)).await?;
            Ok(response.map(|body| with_numeric_validity(&body).unwrap_or_else(|| body.to_vec())))
        })
    }
}

/// Rewrites a token response whose `expires_in` is a string, as at Entra's v1 endpoints.
fn with_numeric_validity(body: &[u8]) -> Option<Vec<u8>> {
    let mut response: Value = serde_json::from_slice(body).ok()?;
    let validity = response.get_mut("expires_in")?;
    *validity = validity.as_str()?.parse::<u64>().ok()?.into();
    serde_json::to_vec(&response).ok()
}

/// An error and its causes, on one line.
pub(super) fn describe(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        message = format!("{message}: {error}");
        cause = error.source();
    }
    message
}
