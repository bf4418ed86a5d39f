//! Relay of an upstream's response to the client.

use bytes::Bytes;
use http::{HeaderMap, Response};
use piko_plugin_host::BodyStream;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{grpc, headers};
use pingora_http::ResponseHeader;
use pingora_proxy::ProxyHttp as _;

use super::attempt::Attempt;
use super::error::AttemptError;
use super::headers::downstream_response;
use super::held::relay_held;
use super::last_hop;
use super::response_body::{Next, ResponseBody};
use crate::downstream::pages::Page;
use crate::proxy::context::HeldResponse;
use crate::route::Kind;
use piko_policy::Body;

/// Sends the head and the body. If the body is truncated, the client still gets everything before the error.
pub(super) async fn relay(
    attempt: &mut Attempt<'_>,
    response: Response<Receiver>,
) -> Result<(), AttemptError> {
    let (head, body) = response.into_parts();
    last_hop::check_response(attempt, &head.headers)?;
    let body = ResponseBody::new(body, attempt.ctx.body_filters(Body::Response));
    let ended = body.is_ended();
    if grpc::may_stay_open(&head.headers) {
        attempt.release_permits();
    }
    note_remote_agent(attempt, &head.headers);
    let mut head = ResponseHeader::from(downstream_response(head).map_err(AttemptError::fatal)?);
    if let Some(page) = attempt.gateway.snapshot.pages.of_agent(&head, &attempt.session.req_header().headers)
    {
        return Box::pin(send_error_page(attempt, page, head)).await;
    }
    if attempt.ctx.plugins.as_ref().is_some_and(|plugins| plugins.wants_response())
        || attempt.ctx.policy.as_ref().is_some_and(|state| state.may_compress())
    {
        let held = match ended {
            true => HeldResponse::complete(Bytes::new()),
            false => HeldResponse { body: BodyStream::default(), rest: Some(body) },
        };
        return Box::pin(relay_held(attempt, head, held)).await;
    }
    filter_head(attempt, &mut head).await?;
    attempt.client.queue_head(head, ended).map_err(AttemptError::Client)?;
    copy_body(attempt, body, ended).await
}

/// Passes a chunk to the plugins that observe the body.
pub(super) fn observe(attempt: &Attempt<'_>, data: &[u8], end: bool) {
    if let Some(plugins) = &attempt.ctx.plugins {
        plugins.observe(data, end);
    }
}

/// Marks the start of the response and runs the `response_filter` phase.
pub(super) async fn filter_head(
    attempt: &mut Attempt<'_>,
    head: &mut ResponseHeader,
) -> Result<(), AttemptError> {
    attempt.gateway.close_if_draining(attempt.client);
    attempt.ctx.first_byte = Some(attempt.ctx.started.elapsed());
    attempt.gateway.response_filter(attempt.session, head, attempt.ctx).await.map_err(AttemptError::filter)
}

/// Records, for the access log, which agent of another node responded.
pub(super) fn note_remote_agent(attempt: &mut Attempt<'_>, response: &HeaderMap) {
    if let Kind::Node { .. } = attempt.upstream.target().kind() {
        attempt.ctx.remote_agent = response.get(headers::FORWARD).cloned();
    }
}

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
            Some(Ok(Next::Data(data, end))) => {
                observe(attempt, &data, end);
                client.queue(data, end).map_err(AttemptError::Client)?;
                ended = end;
                // A large frame usually follows a small one (see `FrameSize::next`), and the two share a write.
                if !ended
                    && client.has_room()
                    && let Some(more) = body.next_now()
                {
                    next = Some(more);
                    continue;
                }
            }
            Some(Ok(Next::End(trailers))) => {
                observe(attempt, &[], true);
                client.queue_end(trailers).map_err(AttemptError::Client)?;
                ended = true;
            }
            Some(Err(error)) => truncated = Some(error),
        }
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

/// Gives a browser an HTML page in place of the agent's JSON error, whose body is not read.
async fn send_error_page(
    attempt: &mut Attempt<'_>,
    page: &Page,
    mut head: ResponseHeader,
) -> Result<(), AttemptError> {
    let body = page.render(&mut head, &attempt.session.req_header().headers).map_err(AttemptError::Client)?;
    relay_held(attempt, head, HeldResponse::complete(body)).await
}
