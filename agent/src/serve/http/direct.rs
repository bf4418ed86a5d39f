//! Requests to a tower service in this process, which reads from and writes to the tunnel's stream.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::server::SendResponse;
use http::{Method, Response, StatusCode, Version, header};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use piko_service::client::error::{AgentFailure, NoResponse};
use piko_service::client::head::normalize;
use piko_service::client::request::ServiceRequest;
use piko_service::relay::exchange::{
    ByteCounts, ResponseSummary, count, is_open, respond_during_upload, send_head,
};
use piko_service::relay::plain::upload;
use piko_service::relay::{Direction, RequestContext as _};
use piko_tunnel::shutdown::activity::unless_abandoned;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::send::{SendBodyError, Sender};
use tracing::debug;

use super::context::ListenerContext;
use crate::local::body::Body;
use crate::local::handler::{Handler, HandlerResponse};

/// Calls the service and sends its response. Its future or body is dropped if the client disconnects.
pub(super) async fn serve(
    head: Box<ServiceRequest>,
    stream: Receiver,
    respond: &mut SendResponse<Bytes>,
    ctx: ListenerContext<'_>,
    handler: &Handler,
) -> Result<ResponseSummary, NoResponse> {
    let method = head.method.clone();
    let client = handler.client(&head.headers);
    let response_timeout = head.response_timeout(ctx.service.timeout);
    let stalled = stream.stalled();
    let (body, progress) = upload(stream, head.framing, &ctx);
    let progress = progress.unwrap_or_default();
    let response = {
        let calling = pin!(handler.call(head.in_process(Body::from_tunnel(body)), client));
        let calling = pin!(progress.with(response_timeout, calling));
        tokio::select! {
            biased;
            called = unless_abandoned(&method, calling) => {
                called.ok_or(AgentFailure::Draining)?.ok_or(AgentFailure::Timeout)??
            }
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return Err(NoResponse::ClientGone),
        }
    };
    let status = response.status();
    let responding = pin!(send(response, &method, respond, &ctx));
    respond_during_upload(responding, status, (&progress, &stalled), ctx.endpoint()).await
}

/// Sends the service's response on the tunnel's stream.
async fn send(
    response: HandlerResponse,
    method: &Method,
    respond: &mut SendResponse<Bytes>,
    ctx: &ListenerContext<'_>,
) -> Result<ResponseSummary, NoResponse> {
    let (mut parts, body) = response.into_parts();
    let status = parts.status;
    match status {
        StatusCode::SWITCHING_PROTOCOLS => return Err(AgentFailure::UnexpectedUpgrade.into()),
        _ if status.is_informational() => return Err(AgentFailure::BadResponse.into()),
        _ => {}
    }

    parts.version = Version::HTTP_2;
    normalize(&mut parts)?;
    ctx.rewrite_response(&mut parts.headers);
    let has_content = !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    // As hyper does, declare a known length. An empty body for HEAD says nothing about that for GET. HTTP/1.1 clients
    // get trailers only without a length.
    if let Some(length) = body.size_hint().exact()
        && has_content
        && (length > 0 || method != Method::HEAD)
        && !parts.headers.contains_key(header::TRAILER)
    {
        parts.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }

    let first_byte_at = Some(Instant::now());
    let end = method == Method::HEAD || !has_content || body.is_end_stream();
    let (stream, response_headers) = send_head(Response::from_parts(parts, ()), end, respond, ctx)?;

    let sent = AtomicU64::new(0);
    let mut truncated = None;
    if !end {
        let tap = ctx.tap(Direction::Down);
        let body = body.map_frame(|frame: Frame<Bytes>| {
            if let Some(data) = frame.data_ref() {
                count(&sent, data);
            }
            if let Some(tap) = &tap {
                tap.on_frame(&frame);
            }
            frame
        });
        let sending = Sender::new(stream, ctx.windows.clone()).body(body);
        let failed = match AssertUnwindSafe(sending).catch_unwind().await {
            Ok(Ok(()) | Err(SendBodyError::Stream(_))) => false,
            Ok(Err(SendBodyError::Source(error))) => {
                debug!(endpoint = %ctx.service.endpoint, %error, "response truncated");
                true
            }
            Err(_) => true,
        };
        if failed && is_open(respond).await {
            truncated = Some(AgentFailure::Truncated);
        }
    }
    let bytes = Some(ByteCounts { up: 0, down: sent.into_inner() });
    Ok(ResponseSummary { status, response_headers, bytes, first_byte_at, truncated })
}
