//! The steps that plain and upgrade requests share: waiting for the response head and forwarding the response.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use h2::SendStream;
use h2::server::SendResponse;
use http::{HeaderMap, Method, Response, StatusCode, Version};
use parking_lot::Mutex;
use piko_tunnel::limits;
use piko_tunnel::shutdown::activity;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::StallWatch;
use piko_tunnel::stream::send::{SendBodyError, Sender};
use piko_tunnel::stream::timeout::ResponseTimeout;
use piko_wire::{EndpointId, headers};
use tracing::debug;

use super::context::{Direction, RequestContext};
use crate::client::body::Body;
use crate::client::connect;
use crate::client::error::{AgentFailure, NoResponse, classify_body};
use crate::client::pool::{Pool, PooledConnection, ServiceResponse};
use crate::client::request::ServiceRequest;
use crate::client::response::{self, ResponseBody};

/// The outcome of a request, for logs and metrics.
pub struct ResponseSummary {
    /// The status that the client got.
    pub status: StatusCode,
    /// The response headers selected for the access log.
    pub response_headers: Option<String>,
    /// The bytes transferred, or `None` if the service did not respond.
    pub bytes: Option<ByteCounts>,
    /// The time when the service's response head arrived.
    pub first_byte_at: Option<Instant>,
    /// The failure that truncated the response body.
    pub truncated: Option<AgentFailure>,
}

/// The bytes transferred in bodies or on an upgraded connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct ByteCounts {
    /// The number of bytes sent to the service.
    pub up: u64,
    /// The number of bytes received from the service.
    pub down: u64,
}

impl From<StatusCode> for ResponseSummary {
    fn from(status: StatusCode) -> Self {
        ResponseSummary { status, response_headers: None, bytes: None, first_byte_at: None, truncated: None }
    }
}

/// Sends the request and waits for the response head, a timeout, or a client disconnect. Informational responses are
/// forwarded as they arrive.
pub(super) async fn await_response(
    pool: &Pool,
    (head, body): (Box<ServiceRequest>, Body),
    respond: &mut SendResponse<Bytes>,
    response_timeout: ResponseTimeout,
    progress: &Progress,
) -> Result<ServiceResponse, NoResponse> {
    // The callback and the poll below both run in this task, so the lock is never contended.
    let client = Mutex::new(Client { respond, informational: 0 });
    let on_informational = |status, headers| client.lock().send_informational(status, headers);

    // Each future is pinned before it is wrapped, or its wrapper would store it twice.
    let sending = pin!(pool.send(&head, body, &on_informational));
    let sending = pin!(progress.with(response_timeout, sending));
    let mut sending = pin!(activity::unless_abandoned(&head.method, sending));
    poll_fn(|cx| match sending.as_mut().poll(cx) {
        Poll::Ready(Some(Some(result))) => Poll::Ready(result),
        // The response timeout has expired.
        Poll::Ready(Some(None)) => Poll::Ready(Err(connect::timed_out().into())),
        // A shutdown has stopped waiting for this request.
        Poll::Ready(None) => Poll::Ready(Err(AgentFailure::Draining.into())),
        Poll::Pending => client.lock().respond.poll_reset(cx).map(|_| Err(NoResponse::ClientGone)),
    })
    .await
}

/// The client's stream, before the final response.
struct Client<'a> {
    respond: &'a mut SendResponse<Bytes>,
    /// The number of informational responses sent.
    informational: usize,
}

impl Client<'_> {
    /// Forwards an informational response. It drops 100, because the node handles `Expect` itself, and 101, which
    /// HTTP/2 does not support (RFC 9113, section 8.6). Hints are optional, so those beyond the limits are dropped too.
    fn send_informational(&mut self, status: StatusCode, mut headers: HeaderMap) {
        if matches!(status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS)
            || self.informational == limits::MAX_INFORMATIONAL
            || check_size(&headers).is_err()
        {
            return;
        }

        self.informational += 1;
        headers::strip(&mut headers);
        let mut head = Response::new(());
        *head.status_mut() = status;
        *head.version_mut() = Version::HTTP_2;
        *head.headers_mut() = headers;
        // Sending fails only on a reset stream, which the caller detects separately.
        let _ = self.respond.send_informational(head);
    }
}

/// Runs `responding`, and adds the upload's size to its summary. Gives up if the service, having responded with
/// `status`, stops reading the upload.
pub async fn respond_during_upload(
    responding: Pin<&mut impl Future<Output = Result<ResponseSummary, NoResponse>>>,
    status: StatusCode,
    (progress, stalled): (&Progress, &StallWatch),
    endpoint: &EndpointId,
) -> Result<ResponseSummary, NoResponse> {
    tokio::select! {
        biased;
        responded = responding => {
            let counted = |bytes: ByteCounts| ByteCounts { up: progress.bytes(), ..bytes };
            responded.map(|summary| ResponseSummary { bytes: summary.bytes.map(counted), ..summary })
        }
        () = stalled.wait() => {
            debug!(%endpoint, "upload stalled");
            Ok(status.into())
        }
    }
}

/// Forwards the response to the node and releases its connection.
pub(super) async fn forward_response(
    mut parts: http::response::Parts,
    respond: &mut SendResponse<Bytes>,
    ctx: &impl RequestContext,
    (method, mut pooled, pool): (&Method, PooledConnection, &Pool),
) -> Result<ResponseSummary, NoResponse> {
    let first_byte_at = Some(Instant::now());
    parts.version = Version::HTTP_2;
    let status = parts.status;
    activity::mark_if_subscription(method, &parts.headers);
    let end = *method == Method::HEAD || pooled.is_end_stream();
    let (stream, response_headers) = send_head(Response::from_parts(parts, ()), end, respond, ctx)?;

    let mut sent = Ok(());
    let mut bytes = ByteCounts::default();
    let mut truncated = None;
    if !end {
        let body = ResponseBody::new(pooled, ctx.tap(Direction::Down));
        sent = body.forward(Sender::new(stream, ctx.windows().clone())).await;
        (pooled, bytes.down) = body.into_parts();
    }

    match sent {
        Ok(()) => response::finish(pooled, pool).await,
        Err(error) => {
            debug!(endpoint = %ctx.endpoint(), ?error, "response truncated");
            // If the client has left, the service is not to blame.
            if let SendBodyError::Source(error) = error
                && is_open(respond).await
            {
                truncated = Some(classify_body(&error));
            }
        }
    }
    Ok(ResponseSummary { status, response_headers, bytes: Some(bytes), first_byte_at, truncated })
}

/// Sends a normalized response head. Returns the stream for the body, and the headers selected for the access log.
#[inline]
pub fn send_head(
    mut head: Response<()>,
    end: bool,
    respond: &mut SendResponse<Bytes>,
    ctx: &impl RequestContext,
) -> Result<(SendStream<Bytes>, Option<String>), NoResponse> {
    check_size(head.headers())?;
    let logged = ctx.logged_headers(head.headers());
    ctx.record_response(head.status(), head.headers());
    headers::keep_unindexed(head.headers_mut());
    if !end {
        ctx.windows().allow_move(head.headers_mut());
    }
    let stream = respond.send_response(head, end).map_err(|_| NoResponse::ClientGone)?;
    Ok((stream, logged))
}

/// Rejects response headers that are too large for the tunnel.
#[inline]
pub(super) fn check_size(headers: &HeaderMap) -> Result<(), AgentFailure> {
    if headers::list_size(headers) > limits::MAX_MESSAGE_HEADERS {
        return Err(AgentFailure::ResponseHeaders);
    }
    Ok(())
}

/// Returns whether the client's stream is still open. Call only after the response has started: h2 then reports an open
/// stream as an error.
pub async fn is_open(respond: &mut SendResponse<Bytes>) -> bool {
    let polled = poll_fn(|cx| Poll::Ready(respond.poll_reset(cx))).await;
    matches!(polled, Poll::Ready(Err(e)) if !e.is_io())
}

/// Adds the length of `data` to a byte counter.
#[inline]
pub fn count(counter: &AtomicU64, data: &[u8]) {
    counter.fetch_add(data.len() as u64, Relaxed);
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::{HeaderValue, Request, header};

    use super::*;

    #[tokio::test]
    async fn oversized_informational_response_is_dropped() {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (node, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(async move { drop(connection.await) });
        let mut agent = h2::server::handshake(far).await.unwrap();
        let mut node = node.ready().await.unwrap();
        let _stream = node.send_request(Request::get("http://agent/").body(()).unwrap(), true).unwrap();
        let (_request, mut respond) = agent.accept().await.unwrap().unwrap();
        let mut client = Client { respond: &mut respond, informational: 0 };
        for (length, sent) in [(limits::MAX_MESSAGE_HEADERS, 0), (1, 1)] {
            let mut hints = HeaderMap::new();
            hints.insert(header::LINK, HeaderValue::from_str(&"a".repeat(length)).unwrap());
            client.send_informational(StatusCode::from_u16(103).unwrap(), hints);
            assert_eq!(client.informational, sent);
        }
    }
}
