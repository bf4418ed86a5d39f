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
use crate::client::error::{Failure, NoAnswer, of_body};
use crate::client::informational;
use crate::client::pool::{AnswerBody, Carrier, Pool, ServiceAnswer};
use crate::client::request::Criteria;
use crate::client::response::{self, AnnouncedBody, UpTo};
use crate::inspect::capture::{RecordedRequest, Tap, Way};
use crate::serve::rewrite::WayBack;
use crate::service::Service;

/// In log and metrics, as NGINX has it: the client went away before there was an answer.
pub(crate) const CLIENT_GONE: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => StatusCode::BAD_REQUEST,
};

/// What goes along with a request on its way.
pub(super) struct RequestContext<'a> {
    pub(super) service: &'a Service,
    pub(super) way_back: Option<Box<WayBack>>,
    /// Where the inspector keeps it.
    pub(super) seen: Option<&'a RecordedRequest>,
    /// How large the frames of its answer are.
    pub(super) frame_size: FrameSize,
}

impl RequestContext<'_> {
    pub(super) fn tap(&self, way: Way) -> Option<Box<Tap>> {
        self.seen.map(|seen| seen.tap(way))
    }
}

/// What was answered, for log and metrics.
pub(super) struct AnswerSummary {
    pub(super) status: StatusCode,
    /// Those of its headers that are logged.
    pub(super) response_headers: Option<String>,
    /// `None` where the service gave no answer.
    pub(super) moved: Option<ByteCounts>,
    /// When the head of the service's answer was here.
    pub(super) answered: Option<Instant>,
    /// Why the service's answer was not passed on to its end.
    pub(super) broke_off: Option<Failure>,
}

/// Bytes of bodies, or of what a connection was upgraded to.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ByteCounts {
    /// To the service.
    pub(crate) up: u64,
    /// From it.
    pub(crate) down: u64,
}

impl From<StatusCode> for AnswerSummary {
    fn from(status: StatusCode) -> Self {
        AnswerSummary { status, response_headers: None, moved: None, answered: None, broke_off: None }
    }
}

/// The head of the service's answer, unless it is late or the client hangs up before. Informational heads go to the
/// node as they come.
pub(super) async fn first_of(
    pool: &Pool,
    (mut ask, body): (Box<Criteria>, Body),
    respond: &mut SendResponse<Bytes>,
    patience: ResponseTimeout,
    progress: &Progress,
) -> Result<ServiceAnswer, NoAnswer> {
    let (hints, mut arriving) = informational::channel();
    ask.hints = Some(hints);
    // Pinned before it is wrapped: each wrapper would have room for it twice.
    let asking = pin!(pool.ask(ask, body));
    let mut asking = pin!(progress.with(patience, asking));
    loop {
        tokio::select! {
            // In this order: hints come while the request is polled.
            biased;
            answered = &mut asking => {
                arriving.pass_rest(respond);
                return answered.ok_or_else(connect::timed_out)?;
            }
            hint = arriving.next() => arriving.send(hint, respond),
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return Err(NoAnswer::ClientGone),
        }
    }
}

/// Passes the answer on, and its connection back to the pool.
pub(super) async fn pass_on(
    mut parts: http::response::Parts,
    body: AnswerBody,
    said: &AnnouncedBody,
    respond: &mut SendResponse<Bytes>,
    going: &RequestContext<'_>,
    (method, carrier, pool): (&Method, Carrier, &Pool),
) -> Result<AnswerSummary, NoAnswer> {
    if headers::list_size(&parts.headers) > limits::MAX_MESSAGE_HEADERS {
        return Err(Failure::ResponseHeaders.into());
    }
    let answered = Some(Instant::now());
    parts.version = Version::HTTP_2;
    let response_headers = going.service.access_log.config.response_headers.show(&parts.headers);
    let (status, passed) = (parts.status, AtomicU64::new(0));
    if let Some(seen) = going.seen {
        seen.answered(parts.status, &parts.headers);
    }
    let end = *method == Method::HEAD || said.ends_at == Some(0) || body.is_end_stream();
    headers::keep_unindexed(&mut parts.headers);
    let sent = respond.send_response(Response::from_parts(parts, ()), end);
    let stream = sent.map_err(|_| NoAnswer::ClientGone)?;
    let mut broke_off = None;
    if !end {
        let body = UpTo::new(body, said.ends_at, going.tap(Way::Down).map(|tap| tap as _), &passed);
        let stream = Sender::new(stream, going.frame_size.clone());
        if let Err(e) = response::pass(body, stream, carrier, pool).await {
            debug!(endpoint = %going.service.endpoint, error = ?e, "response broke off");
            if let SendBodyError::Source(error) = e {
                let failure = of_body(&error);
                broke_off = is_open(respond).await.then_some(failure);
            }
        }
    } else {
        response::finish(carrier, pool).await;
    }
    let moved = ByteCounts { up: 0, down: passed.into_inner() };
    Ok(AnswerSummary { status, response_headers, moved: Some(moved), answered, broke_off })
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
