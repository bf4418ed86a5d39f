//! The relay of an upstream's response to the client.

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use piko_policy::{Body, Failure};
use piko_tunnel::shutdown::activity;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{grpc, headers};
use pingora_http::ResponseHeader;

use super::attempt::Attempt;
use super::copy::{copy_body, filter_head};
use super::error::AttemptError;
use super::headers::downstream_response;
use super::last_hop;
use crate::downstream::pages::Page;
use crate::proxy::body::response::ResponseBody;
use crate::proxy::filter::compress;
use crate::proxy::grpc_error::{self, Restored};
use crate::proxy::reroutes::is_denial;
use crate::route::Kind;

/// Sends the head and the body. If the body is truncated, the client still gets everything before the error.
pub(super) async fn relay(
    attempt: &mut Attempt<'_>,
    response: Response<Receiver>,
) -> Result<(), AttemptError> {
    let (head, body) = response.into_parts();
    last_hop::check_response(attempt, &head.headers)?;
    if let Some(reroutes) = &mut attempt.ctx.reroutes {
        reroutes.note_response(head.status, &head.headers);
        if !is_denial(head.status, &head.headers) && !reroutes.ends_loop(head.status) {
            attempt.ctx.allow_retries(attempt.client, &attempt.gateway.phase);
        }
    }

    let mut body = ResponseBody::new(body, attempt.ctx.body_filters(Body::Response));
    if grpc::may_stay_open(&head.headers) {
        attempt.release_permits();
        activity::mark_if_subscription(&attempt.session.req_header().method, &head.headers);
    }
    note_remote_agent(attempt, &head.headers);

    let mut head = ResponseHeader::from(downstream_response(head).map_err(AttemptError::fatal)?);
    let page = attempt.gateway.snapshot.pages.of_agent(&head, &attempt.session.req_header().headers);
    let has_hooks = attempt.ctx.current.plugins.as_ref().is_some_and(|plugins| plugins.wants_response());
    let is_restored = head.extensions.get::<Restored>().is_some();

    // Most responses need no edit of their body, so that path is boxed.
    if page.is_some() || is_restored || has_hooks || attempt.ctx.compression().is_some() {
        body = Box::pin(edit(attempt, &mut head, body, page)).await?;
    } else {
        filter_head(attempt, &mut head).await?;
    }

    let ended = body.is_ended();
    let queued = if ended { attempt.client.queue_head_only(head) } else { attempt.client.queue_head(head) };
    queued.map_err(AttemptError::Client)?;
    copy_body(attempt, body, ended).await
}

/// Records which agent of another node responded, for the access log, the plugins and later attempts.
pub(super) fn note_remote_agent(attempt: &mut Attempt<'_>, response: &HeaderMap) {
    if let Kind::Node { .. } = attempt.upstream.target().kind() {
        attempt.ctx.current.remote_agent = response.get(headers::FORWARD).cloned();
        if let Some(reroutes) = &mut attempt.ctx.reroutes
            && let Some(key) = attempt.ctx.current.responder()
        {
            reroutes.note_agent(&attempt.admitted.route.endpoint, key);
        }
    }
}

/// Filters the head, and adds the filters of plugins and `compress` to the body. A browser gets `page` in place of the
/// agent's JSON error, and a gRPC client gets a gRPC status.
async fn edit(
    attempt: &mut Attempt<'_>,
    head: &mut ResponseHeader,
    mut body: ResponseBody,
    page: Option<&Page>,
) -> Result<ResponseBody, AttemptError> {
    if let Some(page) = page {
        body = ResponseBody::complete(
            page.render(head, &attempt.session.req_header().headers).map_err(AttemptError::Client)?,
        );
    }
    let restored = head.extensions.get::<Restored>().cloned();
    if let Some(restored) = &restored {
        body = ResponseBody::complete(restored.body.clone());
    }

    // The plugins' response hooks reach the body through the context.
    let upstream_status = head.status;
    attempt.ctx.response = Some(Box::new(body));
    let filtered = filter_head(attempt, head).await;
    let mut body = *attempt.ctx.response.take().ok_or(AttemptError::fatal(Failure::Internal))?;
    filtered?;

    // A service's own error reaches the client as the service has written it.
    if restored.is_some() || head.status != upstream_status {
        let message = restored.as_ref().map(|restored| restored.message.as_str());
        let request = attempt.session.req_header();
        if grpc_error::convert(head, body.chain().ready(), message, request, &attempt.ctx.current) {
            body = ResponseBody::complete(Bytes::new());
        }
    }
    // A response to HEAD has no body (RFC 9110, section 9.3.2).
    if attempt.session.req_header().method == Method::HEAD {
        body = ResponseBody::complete(Bytes::new());
    }
    body.prefetch().await.map_err(|error| AttemptError::body(&error))?;
    if let Some(plugins) = &attempt.ctx.current.plugins {
        plugins.add_observer(body.chain());
    }
    let request = attempt.session.req_header();

    let metrics = &attempt.gateway.metrics;
    let length = compress::declared_length(&head.headers);
    if let Some(encoder) = compress::negotiate(attempt.ctx, request, head, body.is_ended(), metrics) {
        if length.is_some_and(|length| encoder.prefers_whole(length)) {
            body.gather().await;
        }
        body.chain().transform(encoder);
        // The first compressed bytes can then share the head's write.
        body.prefetch().await.map_err(|error| AttemptError::body(&error))?;
    }
    Ok(body)
}
