//! Relay of a response whose body plugins or `compress` may edit.

use bytes::Bytes;
use http::Method;
use piko_policy::{Encoder, Failure};
use piko_tunnel::stream::receive::StallWatch;
use pingora_http::ResponseHeader;

use super::attempt::Attempt;
use super::copy::{copy_body, filter_head, observe};
use super::error::AttemptError;
use crate::proxy::body_buffer::advance_response;
use crate::proxy::context::HeldResponse;

/// Maximum bytes that are compressed without yielding: about a millisecond's worth.
const COMPRESS_SLICE: usize = 64 << 10;

pub(super) async fn relay_held(
    attempt: &mut Attempt<'_>,
    mut head: ResponseHeader,
    held: HeldResponse,
) -> Result<(), AttemptError> {
    attempt.ctx.response = Some(Box::new(held));
    let filtered = filter_head(attempt, &mut head).await;
    let mut held = *attempt.ctx.response.take().ok_or(AttemptError::fatal(Failure::Internal))?;
    filtered?;
    let request = attempt.session.req_header();
    // RFC 9110, section 9.3.2.
    if request.method == Method::HEAD {
        held = HeldResponse::complete(Bytes::new());
    }
    let encoder = attempt.ctx.policy.as_ref().and_then(|state| state.compress(request, &mut head));
    relay_body(attempt, head, held, encoder).await
}

/// Sends what is ready, and only then gets more, so that a slow client slows the plugins and the service.
async fn relay_body(
    attempt: &Attempt<'_>,
    head: ResponseHeader,
    HeldResponse { mut body, mut rest }: HeldResponse,
    mut encoder: Option<Encoder>,
) -> Result<(), AttemptError> {
    let (client, mut head) = (attempt.client, Some(head));
    let is_edited = body.is_transformed() || encoder.is_some();
    if body.is_transformed() {
        // A plugin may pause the reader.
        rest.iter().for_each(|rest| rest.extend_timeout());
    }
    loop {
        let (data, end) = body.take();
        if end.is_some() {
            // A transform may have ended the body early, which cancels the stream.
            rest = None;
        }
        observe(attempt, &data, end.is_some());
        let data = compress(&mut encoder, data, end.is_some()).await?;
        let ends_with_data = matches!(end, Some(None));
        let ends_with_head = head.is_some() && ends_with_data && data.is_empty();
        head.take()
            .map_or(Ok(()), |head| client.queue_head(head, ends_with_head))
            .map_err(AttemptError::Client)?;
        let (is_last, has_data) = (end.is_some(), !data.is_empty());
        if has_data {
            client.queue(data, ends_with_data).map_err(AttemptError::Client)?;
        }
        if !is_edited
            && !has_data
            && let Some(rest) = rest.take()
        {
            return copy_body(attempt, rest, false).await;
        }
        flush(attempt, rest.as_ref().map(|rest| rest.stalled())).await?;
        if let Some(trailers) = end.filter(|trailers| trailers.is_some() || !has_data && !ends_with_head) {
            client.queue_end(trailers).map_err(AttemptError::Client)?;
            flush(attempt, None).await?;
        }
        if is_last {
            return Ok(());
        }
        if is_edited {
            advance_response(&mut body, rest.as_mut()).await.map_err(|error| AttemptError::body(&error))?;
        }
    }
}

async fn flush(attempt: &Attempt<'_>, stalled: Option<StallWatch>) -> Result<(), AttemptError> {
    let stalled = async {
        match stalled {
            Some(stalled) => stalled.wait().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        flushed = attempt.client.flush(attempt.gateway.timeouts.write) => flushed.map_err(AttemptError::Client),
        () = stalled => Err(AttemptError::stalled()),
    }
}

async fn compress(
    encoder: &mut Option<Encoder>,
    mut data: Bytes,
    is_last: bool,
) -> Result<Bytes, AttemptError> {
    let (Some(mut current), mut output) = (encoder.take(), Vec::new()) else { return Ok(data) };
    let failed = |_| AttemptError::fatal(Failure::Internal);
    while data.len() > COMPRESS_SLICE {
        output.extend_from_slice(&current.encode(&data.split_to(COMPRESS_SLICE)).map_err(failed)?);
        tokio::task::yield_now().await;
    }
    if is_last {
        output.extend_from_slice(&current.finish(&data).map_err(failed)?);
    } else {
        output.extend_from_slice(&current.encode(&data).map_err(failed)?);
        *encoder = Some(current);
        tokio::task::yield_now().await;
    }
    Ok(output.into())
}
