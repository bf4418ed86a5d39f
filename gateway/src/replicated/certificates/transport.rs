//! The node's HTTP client as the transport of `instant-acme`, which exposes neither status nor headers of an error.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error};
use parking_lot::Mutex;
use piko_net::http_client::{HttpClient, retry_after};

/// The delay after a rate limit without a usable `Retry-After`.
const RATE_LIMIT_DELAY: Duration = Duration::from_hours(1);

/// Why a request failed, if it may succeed when it is repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transient {
    RateLimited(Duration),
    /// The authority is unreachable, failing or still processing the order. The delay may be zero.
    Unavailable(Duration),
}

/// The transport of one order.
#[derive(Clone)]
pub(super) struct Transport {
    http: Arc<HttpClient>,
    last: Arc<Mutex<Option<Transient>>>,
}

impl Transport {
    pub(super) fn new(http: Arc<HttpClient>) -> Transport {
        Transport { http, last: Arc::default() }
    }

    /// The failure of the last request, if it was transient.
    pub(super) fn transient(&self) -> Option<Transient> {
        *self.last.lock()
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let response = self.http.send(Request::from_parts(head, body)).await.map_err(|error| {
            *self.last.lock() = Some(Transient::Unavailable(Duration::ZERO));
            Error::Other(format!("cannot reach the certificate authority: {error}").into())
        })?;
        let status = response.status();
        let delay = retry_after(response.headers());
        *self.last.lock() = match status {
            StatusCode::TOO_MANY_REQUESTS => Some(Transient::RateLimited(delay.unwrap_or(RATE_LIMIT_DELAY))),
            _ => status.is_server_error().then(|| Transient::Unavailable(delay.unwrap_or_default())),
        };
        // Such as the error page of a load balancer.
        if status.as_u16() >= 400 && !response.body().trim_ascii_start().starts_with(b"{") {
            return Err(Error::Other(format!("the certificate authority responded with {status}").into()));
        }
        Ok(BytesResponse::from(response.map(Full::new)))
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        Box::pin(self.clone().send(request))
    }
}
