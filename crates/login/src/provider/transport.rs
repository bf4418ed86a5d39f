//! The node's HTTP client, adapted to `openidconnect`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use piko_net::http_client::{HttpClient, HttpError, Limits};
use piko_net::tls::LiveClientTls;

/// A browser waits for these requests. Key sets, the largest responses, are a few KiB.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(10), max_body: 1 << 20 };

pub(super) struct Transport(pub(super) HttpClient);

impl Transport {
    /// Follows no redirect, which could forward a code or the client secret to another server.
    pub(super) fn new(tls: LiveClientTls) -> Transport {
        Transport(HttpClient::new(tls, LIMITS).without_redirects())
    }
}

impl<'c> AsyncHttpClient<'c> for Transport {
    type Error = HttpError;
    type Future = BoxFuture<'c, Result<HttpResponse, HttpError>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let response = self.0.send(request.map(Bytes::from)).await?;
            Ok(response.map(|body| body.to_vec()))
        })
    }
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
