//! What the agent asks a service for itself: does it work, and what does it speak?

use http::uri::PathAndQuery;
use http::{HeaderValue, Request, StatusCode, header};

use super::Pool;
use crate::client::body::Body;
use crate::client::error::{Failure, NoResponse};

impl Pool {
    /// HTTP health check: requests `path` on a dedicated connection and returns the status.
    pub(crate) async fn probe(&self, path: PathAndQuery, host: &str) -> Result<StatusCode, String> {
        let message = |failure: Failure| failure.row().message.to_owned();
        let conn =
            self.open(self.connector.connect_http1().await.map_err(message)?.io).await.map_err(message)?;
        let mut request = Request::new(Body::default());
        *request.uri_mut() = path.into();
        let host = HeaderValue::try_from(host).map_err(|e| e.to_string())?;
        request.headers_mut().insert(header::HOST, host);
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("piko-health"));
        match conn.exchange(request).await {
            Ok((response, _)) => Ok(response.status()),
            Err(error) => Err(match error.into() {
                NoResponse::Failed(failure) => message(failure),
                NoResponse::ClientGone => "no response".to_owned(),
            }),
        }
    }

    /// Refines a failure: a service that closed the connection may expect a different protocol.
    pub(crate) async fn diagnose(&self, failure: Failure) -> Failure {
        let found = match failure {
            Failure::Closed => self.sniffer.sniff(&self.connector).await,
            _ => None,
        };
        found.unwrap_or(failure)
    }

    /// TCP health check: connects, including TLS, and sends nothing.
    pub(crate) async fn probe_connect(&self) -> Result<(), String> {
        self.connector.connect().await.map(drop).map_err(|failure| failure.row().message.to_owned())
    }
}
