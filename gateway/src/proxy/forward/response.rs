//! Relay of an upstream's response to the client.

use bytes::Bytes;
use http::{HeaderMap, Response};
use piko_plugin_host::BodyStream;
use piko_tunnel::shutdown::activity;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{grpc, headers};
use pingora_http::ResponseHeader;

use super::attempt::Attempt;
use super::copy::{copy_body, filter_head};
use super::error::AttemptError;
use super::headers::downstream_response;
use super::held::relay_held;
use super::last_hop;
use super::response_body::ResponseBody;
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
        activity::mark_if_subscription(&attempt.session.req_header().method, &head.headers);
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

/// Records, for the access log, which agent of another node responded.
pub(super) fn note_remote_agent(attempt: &mut Attempt<'_>, response: &HeaderMap) {
    if let Kind::Node { .. } = attempt.upstream.target().kind() {
        attempt.ctx.remote_agent = response.get(headers::FORWARD).cloned();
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
