//! What every request to a service has: the wait for the answer's head, and the answer passed on.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{Method, Response, StatusCode, Version};
use hyper::body::Body as _;
use piko_tunnel::FrameSize;
use piko_tunnel::limits;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::send::{SendBodyError, Sender};
use piko_tunnel::stream::timeout::ResponseTimeout;
use piko_wire::headers;
use tracing::debug;

use crate::client::body::Body;
use crate::client::connect;
use crate::client::error::{Failure, NoResponse, classify_body};
use crate::client::informational;
use crate::client::pool::{ResponseBody, PooledConnection, Pool, ServiceResponse};
use crate::client::request::ServiceRequest;
use crate::client::response::{self, BodyFraming, LimitedBody};
use crate::inspect::capture::{RecordedRequest, Tap, Way};
use crate::serve::rewrite::ResponseRewriter;
use crate::service::Service;

/// In log and metrics, as NGINX has it: the client went away before there was an answer.
pub(crate) const CLIENT_GONE: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => StatusCode::BAD_REQUEST,
};

/// What goes along with a request on its way.
pub(super) struct RequestContext<'a> {
    pub(super) service: &'a Service,
    pub(super) response_rewriter: Option<Box<ResponseRewriter>>,
    /// Where the inspector keeps it.
    pub(super) recording: Option<&'a RecordedRequest>,
    /// How large the frames of its answer are.
    pub(super) frame_size: FrameSize,
}

impl RequestContext<'_> {
    pub(super) fn tap(&self, way: Way) -> Option<Box<Tap>> {
        self.recording.map(|recording| recording.tap(way))
    }
}

/// What was answered, for log and metrics.
pub(super) struct ResponseSummary {
    pub(super) status: StatusCode,
    /// Those of its headers that are logged.
    pub(super) response_headers: Option<String>,
    /// `None` where the service gave no answer.
    pub(super) bytes: Option<ByteCounts>,
    /// When the head of the service's answer was here.
    pub(super) first_byte_at: Option<Instant>,
    /// Why the service's answer was not passed on to its end.
    pub(super) truncated: Option<Failure>,
}

/// Bytes of bodies, or of what a connection was upgraded to.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ByteCounts {
    /// To the service.
    pub(crate) up: u64,
    /// From it.
    pub(crate) down: u64,
}

impl From<StatusCode> for ResponseSummary {
    fn from(status: StatusCode) -> Self {
        ResponseSummary { status, response_headers: None, bytes: None, first_byte_at: None, truncated: None }
    }
}

/// The head of the service's answer, unless it is late or the client hangs up before. Informational heads go to the
/// node as they come.
pub(super) async fn await_response(
    pool: &Pool,
    (mut head, body): (Box<ServiceRequest>, Body),
    respond: &mut SendResponse<Bytes>,
    response_timeout: ResponseTimeout,
    progress: &Progress,
) -> Result<ServiceResponse, NoResponse> {
    let (hints, mut informational_rx) = informational::channel();
    head.hints = Some(hints);
    // Pinned before it is wrapped: each wrapper would have room for it twice.
    let sending = pin!(pool.send(head, body));
    let mut sending = pin!(progress.with(response_timeout, sending));
    loop {
        tokio::select! {
            // In this order: hints come while the request is polled.
            biased;
            result = &mut sending => {
                informational_rx.flush(respond);
                return result.ok_or_else(connect::timed_out)?;
            }
            hint = informational_rx.next() => informational_rx.send(hint, respond),
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return Err(NoResponse::ClientGone),
        }
    }
}

/// Passes the answer on, and its connection back to the pool.
pub(super) async fn forward_response(
    mut parts: http::response::Parts,
    body: ResponseBody,
    body_framing: &BodyFraming,
    respond: &mut SendResponse<Bytes>,
    ctx: &RequestContext<'_>,
    (method, pooled, pool): (&Method, PooledConnection, &Pool),
) -> Result<ResponseSummary, NoResponse> {
    if headers::list_size(&parts.headers) > limits::MAX_MESSAGE_HEADERS {
        return Err(Failure::ResponseHeaders.into());
    }
    let first_byte_at = Some(Instant::now());
    parts.version = Version::HTTP_2;
    let response_headers = ctx.service.access_log.config.response_headers.show(&parts.headers);
    let (status, passed) = (parts.status, AtomicU64::new(0));
    if let Some(recording) = ctx.recording {
        recording.answered(parts.status, &parts.headers);
    }
    let end = *method == Method::HEAD || body_framing.ends_at == Some(0) || body.is_end_stream();
    headers::keep_unindexed(&mut parts.headers);
    let sent = respond.send_response(Response::from_parts(parts, ()), end);
    let stream = sent.map_err(|_| NoResponse::ClientGone)?;
    let mut truncated = None;
    if !end {
        let body = LimitedBody::new(body, body_framing.ends_at, ctx.tap(Way::Down).map(|tap| tap as _), &passed);
        let stream = Sender::new(stream, ctx.frame_size.clone());
        if let Err(e) = response::forward(body, stream, pooled, pool).await {
            debug!(endpoint = %ctx.service.endpoint, error = ?e, "response broke off");
            if let SendBodyError::Source(error) = e {
                let failure = classify_body(&error);
                truncated = is_open(respond).await.then_some(failure);
            }
        }
    } else {
        response::finish(pooled, pool).await;
    }
    let bytes = ByteCounts { up: 0, down: passed.into_inner() };
    Ok(ResponseSummary { status, response_headers, bytes: Some(bytes), first_byte_at, truncated })
}

/// Is there still somebody to answer? Call this only after the answer has begun: h2 then reports an open stream as an
/// error.
async fn is_open(respond: &mut SendResponse<Bytes>) -> bool {
    let polled = poll_fn(|cx| Poll::Ready(respond.poll_reset(cx))).await;
    matches!(polled, Poll::Ready(Err(e)) if !e.is_io())
}

/// Counts bytes that were read or written.
pub(crate) fn count(counter: &AtomicU64, data: &[u8]) {
    counter.fetch_add(data.len() as u64, Relaxed);
}
