//! Calls to the API server, with limits on the time and size of responses, which `kube::Api` does not have.

use std::error::Error;
use std::time::Duration;

use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kube::client::Body;
use kube::core::Status;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

/// Maximum size of one object, in bytes. The API server accepts requests of up to 3 MiB.
pub(crate) const MAX_OBJECT: usize = 4 << 20;
/// Time limit for a response, other than the body of a watch.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    #[error("{message} ({code})")]
    Status { code: u16, message: String },
    #[error("the API server did not respond in time")]
    Timeout,
    #[error("{0}")]
    Other(String),
}

/// A request from the builders of `kube::core::Request`.
pub(crate) type Built = Result<Request<Vec<u8>>, kube::core::request::Error>;

pub(crate) struct Api(pub(crate) kube::Client);

impl ApiError {
    /// With all its causes, since the outermost names only a layer of the client.
    pub(crate) fn other(error: &dyn Error) -> ApiError {
        let mut text = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        ApiError::Other(text)
    }

    pub(crate) fn is(&self, status: StatusCode) -> bool {
        matches!(self, ApiError::Status { code, .. } if *code == status.as_u16())
    }
}

impl Api {
    /// Sends a request whose response has at most `max` bytes.
    pub(crate) async fn call<T: DeserializeOwned>(&self, request: Built, max: usize) -> Result<T, ApiError> {
        parse(&read(self.open(request).await?, max).await?)
    }

    /// Returns the body of a successful response.
    pub(crate) async fn open(&self, request: Built) -> Result<Body, ApiError> {
        let request = request.map_err(|error| ApiError::other(&error))?.map(Body::from);
        let response = timeout(TIMEOUT, self.0.send(request)).await.map_err(|_| ApiError::Timeout)?;
        let (head, body) = response.map_err(|error| ApiError::other(&error))?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let status = parse::<Status>(&read(body, MAX_OBJECT).await?);
        let message = status.map_or_else(|_| "unexpected status".into(), |status| status.message);
        Err(ApiError::Status { code: head.status.as_u16(), message })
    }
}

async fn read(body: Body, max: usize) -> Result<Vec<u8>, ApiError> {
    let collected =
        timeout(TIMEOUT, Limited::new(body, max).collect()).await.map_err(|_| ApiError::Timeout)?;
    Ok(collected.map_err(|error| ApiError::other(&*error))?.to_bytes().into())
}

pub(crate) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(json).map_err(|error| ApiError::Other(format!("invalid response: {error}")))
}
