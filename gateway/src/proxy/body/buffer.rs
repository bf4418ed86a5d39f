//! The buffering of a client's or an upstream's bytes in the body that plugins see.

use std::time::Duration;

use futures_util::FutureExt as _;
use piko_body::BodyStream;
use piko_policy::{Failure, remove_identity};
use piko_wire::headers;
use pingora_error::Result;
use tokio::task::unconstrained;
use tokio::time::timeout;

use super::response::{BodyError, COALESCED_CHUNK, ResponseBody};
use crate::downstream::client::Client;
use crate::downstream::exchange::BodyChunk;

/// The timeout for buffering a body, so that a trickle cannot hold memory forever.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the transforms, or reads from the client if they need more input. It is cancel safe.
pub(in crate::proxy) async fn advance_request(
    body: &mut BodyStream,
    client: &Client,
    idle_timeout: Option<Duration>,
) -> Result<()> {
    let failed = |error| Failure::from(error).into_error();
    if body.run_filters().await.map_err(failed)? {
        return Ok(());
    }
    let start = body.received();
    let mut chunk = body.idle(client.read(idle_timeout)).await.map_err(failed)??;
    loop {
        match chunk {
            BodyChunk::Data(data) => body.push(data),
            BodyChunk::Trailers(mut trailers) => {
                headers::strip_trailers(&mut trailers);
                remove_identity(&mut trailers);
                body.close(Some(trailers));
                return Ok(());
            }
            BodyChunk::End => {
                body.close(None);
                return Ok(());
            }
        }

        // Small chunks that are ready share a plugin call and a frame.
        if body.received() - start >= COALESCED_CHUNK as u64 {
            return Ok(());
        }
        match unconstrained(client.read(None)).now_or_never() {
            Some(more) => chunk = more?,
            None => return Ok(()),
        }
    }
}

/// Reads a request body until it is complete or more than `max` bytes are ready. `max_body` bounds the bytes from the
/// client, of which a transform may keep none.
pub(in crate::proxy) async fn fill_request(
    body: &mut BodyStream,
    client: &Client,
    max: usize,
    max_body: Option<u64>,
    idle_timeout: Option<Duration>,
) -> Result<()> {
    let fill = async {
        while !body.is_complete() && body.ready().len() <= max {
            advance_request(body, client, idle_timeout).await?;
            check_received(body, max_body)?;
        }
        Ok(())
    };
    timeout(TIMEOUT, fill).await.map_err(|_| Failure::RequestTimeout.into_error())?
}

/// Applies the policy's `max_body` to what the client has sent.
pub(in crate::proxy) fn check_received(body: &BodyStream, limit: Option<u64>) -> Result<()> {
    if limit.is_some_and(|limit| body.received() > limit) {
        Err(Failure::BodyTooLarge.into_error())
    } else {
        Ok(())
    }
}

/// Reads a response body until it is complete or more than `max` bytes are ready.
pub(in crate::proxy) async fn fill_response(body: &mut ResponseBody, max: usize) -> Result<(), Failure> {
    let fill = async {
        while !body.chain().is_complete() && body.chain().ready().len() <= max {
            body.advance().await.map_err(|error| match error {
                BodyError::Filter(failure) => failure,
                BodyError::Receive(_) => Failure::Truncated,
            })?;
        }
        Ok(())
    };
    timeout(TIMEOUT, fill).await.unwrap_or(Err(Failure::Truncated))
}
