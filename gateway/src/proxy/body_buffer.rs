//! A request or response body buffered for the filters that read it.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use piko_plugin_host::BodyError;
use piko_wire::headers;
use pingora_error::Result;
use tokio::time::timeout;

use super::forward::response_body::{Next, ResponseBody};
use crate::downstream::client::Client;
use crate::downstream::exchange::BodyChunk;
use piko_policy::Failure;
use piko_policy::remove_identity;

/// Timeout for buffering a whole body, so that a trickle cannot hold memory forever.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The start of a body, or all of it.
#[derive(Default)]
pub(crate) struct BodyBuffer {
    data: BytesMut,
    /// Set once the body is complete, with its trailers if any.
    pub(super) end: Option<Option<HeaderMap>>,
}

impl BodyBuffer {
    pub(super) fn complete(data: &[u8]) -> BodyBuffer {
        BodyBuffer { data: data.into(), end: Some(None) }
    }

    pub(super) fn len(&self) -> u64 {
        self.data.len() as u64
    }

    /// A copy of the data so far.
    pub(super) fn data(&self) -> Bytes {
        Bytes::copy_from_slice(&self.data)
    }

    pub(super) fn into_parts(self) -> (Bytes, Option<Option<HeaderMap>>) {
        (self.data.freeze(), self.end)
    }

    /// Reads the whole request body. Returns `None` once it exceeds `max` bytes.
    pub(super) async fn fill_from_client(
        &mut self,
        client: &Client,
        max: usize,
        idle_timeout: Option<Duration>,
    ) -> Result<Option<Bytes>> {
        let fill = async {
            while self.end.is_none() && self.data.len() <= max {
                match client.read(idle_timeout).await? {
                    BodyChunk::Data(data) => self.data.extend_from_slice(&data),
                    BodyChunk::Trailers(mut trailers) => {
                        headers::strip_trailers(&mut trailers);
                        remove_identity(&mut trailers);
                        self.end = Some(Some(trailers));
                    }
                    BodyChunk::End => self.end = Some(None),
                }
            }
            Ok((self.data.len() <= max).then(|| self.data()))
        };
        timeout(TIMEOUT, fill).await.map_err(|_| Failure::RequestTimeout.into_error())?
    }

    /// Reads the whole response body, or stops once it exceeds `max` bytes.
    pub(super) async fn fill_from_upstream(
        &mut self,
        body: &mut ResponseBody,
        max: usize,
    ) -> Result<Bytes, BodyError> {
        let fill = async {
            while self.end.is_none() && self.data.len() <= max {
                match body.next().await.map_err(|_| BodyError::Unreadable)? {
                    Next::Data(data, end) => {
                        self.data.extend_from_slice(&data);
                        self.end = end.then_some(None);
                    }
                    Next::End(trailers) => self.end = Some(trailers),
                }
            }
            if self.data.len() <= max { Ok(self.data()) } else { Err(BodyError::TooLarge) }
        };
        timeout(TIMEOUT, fill).await.unwrap_or(Err(BodyError::Unreadable))
    }
}
