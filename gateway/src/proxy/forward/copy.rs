//! The two steps of relaying a response: filtering its head, and copying its body.

use pingora_http::ResponseHeader;
use pingora_proxy::ProxyHttp as _;

use super::attempt::Attempt;
use super::error::AttemptError;
use crate::proxy::body::response::{Next, ResponseBody};

/// Marks the start of the response and runs the `response_filter` phase. Fails with [`AttemptError::Rerouted`] if a
/// plugin asks for a retry.
pub(super) async fn filter_head(
    attempt: &mut Attempt<'_>,
    head: &mut ResponseHeader,
) -> Result<(), AttemptError> {
    attempt.gateway.close_if_draining(attempt.client);
    attempt.ctx.current.first_byte = Some(attempt.ctx.started.elapsed());
    attempt
        .gateway
        .response_filter(attempt.session, head, attempt.ctx)
        .await
        .map_err(AttemptError::filter)?;

    let ctx = &mut **attempt.ctx;
    if ctx.reroutes.is_some() {
        if ctx.current.plugins.as_ref().is_some_and(|plugins| plugins.retry().is_some()) {
            return Err(AttemptError::Rerouted);
        }
        // The checkpoints are freed, because no retry can follow and the response may last for days.
        ctx.current.checkpoints.clear();
    }
    Ok(())
}

/// Writes the queued head and the body to the client. `ended` is whether the head has already ended the response.
pub(super) async fn copy_body(
    attempt: &Attempt<'_>,
    mut body: ResponseBody,
    mut ended: bool,
) -> Result<(), AttemptError> {
    let client = attempt.client;
    let stalled = body.stalled();
    // Data that arrived with the head shares its write.
    let mut next = if ended { None } else { body.next_now() };
    loop {
        let mut truncated = None;
        match next {
            None => {}
            Some(Ok(Next::Data { data, end })) => {
                let queued = if end { client.queue_last_chunk(data) } else { client.queue_chunk(data) };
                queued.map_err(AttemptError::Client)?;
                ended = end;
                // A large frame usually follows a small one (see `frame_size::unaligned`), and the two share a write.
                if !ended
                    && client.has_room()
                    && let Some(more) = body.next_now()
                {
                    next = Some(more);
                    continue;
                }
            }
            Some(Ok(Next::End(trailers))) => {
                client.queue_end(trailers).map_err(AttemptError::Client)?;
                ended = true;
            }
            Some(Err(error)) => truncated = Some(error),
        }

        // The data that preceded an error is flushed before the error is reported.
        tokio::select! {
            biased;
            flushed = client.flush(attempt.gateway.timeouts.write) => flushed.map_err(AttemptError::Client)?,
            () = stalled.wait() => return Err(AttemptError::stalled()),
        }
        if let Some(error) = truncated {
            return Err(AttemptError::body(&error));
        }
        if ended {
            return Ok(());
        }
        next = Some(body.next().await);
    }
}
