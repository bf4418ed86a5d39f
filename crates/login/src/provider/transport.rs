//! Requests to a provider, and the difference between its outages and its decisions.

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{Request, Response, StatusCode, request};
use piko_net::http_client::{HttpClient, HttpError, Limits};
use piko_net::tls::LiveClientTls;

use super::throttle::{Pauses, requested_pause};

/// A browser waits for these requests. The largest responses list a user's groups.
const LIMITS: Limits = Limits { timeout: Duration::from_secs(10), max_body: 1 << 20 };

pub(super) struct Transport {
    client: HttpClient,
    pauses: Pauses,
}

/// The provider has not decided on a request. Any other response is its decision.
#[derive(Debug, thiserror::Error)]
pub(super) enum Outage {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("status {0}")]
    Status(StatusCode),
    #[error("the provider is rate limiting requests for another {}s", .0.as_secs())]
    Throttled(Duration),
    #[error("cannot build the request: {0}")]
    Request(#[from] http::Error),
}

impl Transport {
    /// Follows no redirect, which could forward a code or the client secret to another server.
    pub(super) fn new(tls: LiveClientTls) -> Transport {
        Transport { client: HttpClient::new(tls, LIMITS).without_redirects(), pauses: Pauses::default() }
    }

    pub(super) async fn get(
        &self,
        url: &str,
        access_token: Option<&str>,
        subject: Option<&str>,
    ) -> Result<Response<Bytes>, Outage> {
        let request = match access_token {
            Some(token) => Request::get(url).header(AUTHORIZATION, format!("Bearer {token}")),
            None => Request::get(url),
        };
        self.send(request, Bytes::new(), subject).await
    }

    /// `subject` is the user that the request is for, if known. Nothing is sent during their pause.
    pub(super) async fn send(
        &self,
        head: request::Builder,
        body: Bytes,
        subject: Option<&str>,
    ) -> Result<Response<Bytes>, Outage> {
        if let Some(pause) = subject.and_then(|subject| self.pauses.remaining(subject)) {
            return Err(Outage::Throttled(pause));
        }
        let response = self.client.send(head.header(ACCEPT, "application/json").body(body)?).await?;
        if let Some(pause) = requested_pause(&response) {
            if let Some(subject) = subject {
                self.pauses.start(subject, pause);
            }
            return Err(Outage::Throttled(pause));
        }
        match response.status() {
            status if status.is_server_error() || matches!(status.as_u16(), 408 | 429) => {
                Err(Outage::Status(status))
            }
            _ => Ok(response),
        }
    }
}
