//! Traffic capture: a handle for each request and a tap on each of its bodies.
//!
//! Body data is copied. A reference to a chunk would retain its whole read buffer and make the ring's memory accounting
//! inaccurate.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use piko_service::client::body::BodyTap;
use piko_service::client::request::ServiceRequest;
use piko_service::relay::Direction;
use piko_tunnel::stream::receive::ReceiveError;
use piko_wire::grpc;
use tokio::time::{Instant, timeout_at};

use super::exchange::{CapturedExchange, RequestBody, RequestHead, ResponseHead, header_size};
use super::ring::Ring;

/// How long a failure waits for the next part of a body. Clients send a webhook without pauses.
const UNREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a failure waits for all of the body.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to a request being recorded. Dropping it ends the exchange.
pub(crate) struct RecordedRequest {
    ring: Arc<Ring>,
    exchange: Arc<CapturedExchange>,
}

impl RecordedRequest {
    /// Starts recording a request as the client sent it, before it is rewritten for the service.
    pub(crate) fn of(
        ring: &Arc<Ring>,
        endpoint: &str,
        service_request: &ServiceRequest,
    ) -> Option<RecordedRequest> {
        RecordedRequest::again(ring, endpoint, service_request, None)
    }

    pub(crate) fn again(
        ring: &Arc<Ring>,
        endpoint: &str,
        service_request: &ServiceRequest,
        replay_of: Option<u64>,
    ) -> Option<RecordedRequest> {
        let request_head = RequestHead {
            method: service_request.method.clone(),
            path: service_request.path.clone(),
            host: service_request.host().unwrap_or_default().to_owned(),
            headers: service_request.headers.clone(),
            upgrade: service_request.upgrade.clone(),
        };
        RecordedRequest::begin(ring, endpoint, request_head, replay_of)
    }

    pub(crate) fn begin(
        ring: &Arc<Ring>,
        endpoint: &str,
        request_head: RequestHead,
        replay_of: Option<u64>,
    ) -> Option<RecordedRequest> {
        let exchange = ring.add(endpoint, request_head, replay_of)?;
        Some(RecordedRequest { ring: ring.clone(), exchange })
    }

    pub(crate) fn id(&self) -> u64 {
        self.exchange.id
    }

    /// Records the response head. Headers are recorded only if memory is available.
    pub(crate) fn response_head(&self, status: StatusCode, headers: &HeaderMap) {
        self.discard_unread();
        let bytes = header_size(headers);
        let reserved = self.ring.reserve(bytes);
        let kept = if reserved { headers.clone() } else { HeaderMap::new() };
        let first = self.exchange.response_head.set(ResponseHead { status, headers: kept }).is_ok();
        match (reserved, first) {
            (true, true) => self.exchange.add_header_bytes(bytes),
            (true, false) => self.ring.release(bytes),
            (false, _) => {}
        }
        self.ring.notify_change();
    }

    /// Whether a response head has been recorded.
    pub(crate) fn has_response(&self) -> bool {
        self.exchange.response_head.get().is_some()
    }

    /// Records a failure: the agent generated the response, or the client went away.
    pub(crate) fn failed(&self, status: StatusCode, code: &'static str) {
        // A truncated response keeps its original status.
        let _ = self.exchange.failure.set(code);
        self.response_head(status, &HeaderMap::new());
    }

    /// Records a remedy that fits this request better than the usual one for its failure.
    pub(crate) fn set_hint(&self, hint: &'static str) {
        self.exchange.hint.get_or_init(|| hint);
    }

    /// Records that the request's body was not read.
    pub(crate) fn body_unread(&self) {
        self.exchange.up.truncated.store(true, Relaxed);
    }

    /// Records the rest of a body that the service has not taken, so that the request can be replayed. The failure must
    /// wait for this, because the node sends no more of the body once it has a response.
    pub(crate) async fn record_unread(&self) {
        let Some(mut body) = self.exchange.unread.lock().take() else { return };
        let tap = self.tap(Direction::Up);
        let deadline = Instant::now() + UNREAD_TIMEOUT;
        while tap.wants_more_of(&body) {
            match timeout_at(deadline.min(Instant::now() + UNREAD_IDLE_TIMEOUT), body.frame()).await {
                Ok(Some(Ok(frame))) => tap.on_frame(&frame),
                Ok(None) => return,
                Ok(Some(Err(_))) | Err(_) => self.body_unread(),
            }
        }
    }

    fn discard_unread(&self) {
        let unread = self.exchange.unread.lock().take();
        if unread.is_some() {
            self.body_unread();
        }
    }

    /// Returns a tap for one of the bodies. The tap is boxed, because bodies are moved often.
    pub(crate) fn tap(&self, direction: Direction) -> Box<Tap> {
        Box::new(Tap { ring: self.ring.clone(), exchange: self.exchange.clone(), direction })
    }
}

impl Drop for RecordedRequest {
    fn drop(&mut self) {
        self.discard_unread();
        self.exchange.end();
        self.ring.notify_change();
    }
}

/// A tap that copies body data up to the per-body limit.
pub(crate) struct Tap {
    ring: Arc<Ring>,
    exchange: Arc<CapturedExchange>,
    direction: Direction,
}

impl Tap {
    /// Whether a request body has more data, and all of it so far has been recorded.
    fn wants_more_of(&self, body: &impl Body) -> bool {
        !self.exchange.up.truncated.load(Relaxed)
            && !body.is_end_stream()
            && body.size_hint().exact() != Some(0)
    }

    /// Whether waiting for the rest of a request body could make the request replayable. A gRPC stream may never end.
    fn is_worth_waiting_for(&self, body: &impl Body) -> bool {
        let exchange = &self.exchange;
        exchange.up.size.load(Relaxed) + body.size_hint().lower() <= self.ring.max_body as u64
            && exchange.response_head.get().is_none()
            && exchange.duration().is_none()
            && grpc::content_type(&exchange.request_head.headers).is_none()
    }

    /// Reserves space for `wanted` more bytes, with exact accounting.
    fn grow(&self, kept: &mut Vec<u8>, wanted: usize) -> bool {
        let old_capacity = kept.capacity();
        let needed = kept.len() + wanted;
        if needed <= old_capacity {
            return true;
        }
        let capacity = needed.max((2 * old_capacity).min(self.ring.max_body));
        if !self.ring.reserve(capacity - old_capacity) {
            return false;
        }
        // Reserving may have evicted this exchange itself.
        if self.exchange.is_evicted() {
            self.ring.release(capacity - old_capacity);
            return false;
        }
        kept.reserve_exact(capacity - kept.len());
        true
    }

    fn trailers(&self, trailers: &HeaderMap) {
        let bytes = header_size(trailers);
        if !self.ring.reserve(bytes) {
            return;
        }
        match self.exchange.trailers.set(trailers.clone()) {
            Ok(()) => self.exchange.add_header_bytes(bytes),
            Err(_) => self.ring.release(bytes),
        }
    }
}

impl BodyTap for Tap {
    fn on_data(&self, data: &[u8]) {
        let recording = match self.direction {
            Direction::Up => &self.exchange.up,
            Direction::Down => &self.exchange.down,
        };
        recording.size.fetch_add(data.len() as u64, Relaxed);
        // Only a contiguous prefix is recorded, so stop after a gap.
        if recording.truncated.load(Relaxed) || self.exchange.is_evicted() {
            return;
        }
        let whole = recording.kept.try_lock().is_some_and(|mut kept| {
            let wanted = data.len().min(self.ring.max_body - kept.len());
            if !self.grow(&mut kept, wanted) {
                return false;
            }
            kept.extend_from_slice(&data[..wanted]);
            wanted == data.len()
        });
        if !whole {
            recording.truncated.store(true, Relaxed);
        }
        self.ring.notify_change();
    }

    fn on_frame(&self, frame: &Frame<Bytes>) {
        if let Some(data) = frame.data_ref() {
            self.on_data(data);
        }
        if let Some(trailers) = frame.trailers_ref()
            && matches!(self.direction, Direction::Down)
        {
            self.trailers(trailers);
        }
    }
}

/// A request body that is recorded as it is read.
pub(crate) struct TappedBody {
    /// The body, which only `drop` takes out.
    inner: Option<Box<RequestBody>>,
    tap: Box<Tap>,
}

impl TappedBody {
    pub(crate) fn new(
        inner: impl Body<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin + 'static,
        tap: Box<Tap>,
    ) -> Self {
        TappedBody { inner: Some(Box::new(inner)), tap }
    }
}

impl Drop for TappedBody {
    /// Records what has arrived but was not read, and leaves the rest to [`RecordedRequest::record_unread`].
    fn drop(&mut self) {
        let Some(mut body) = self.inner.take() else { return };
        let tap = &self.tap;
        while tap.wants_more_of(&body) {
            match Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Some(Ok(frame))) if !tap.exchange.is_evicted() => tap.on_frame(&frame),
                Poll::Ready(None) => return,
                Poll::Pending if tap.is_worth_waiting_for(&body) => {
                    *tap.exchange.unread.lock() = Some(body);
                    return;
                }
                _ => tap.exchange.up.truncated.store(true, Relaxed),
            }
        }
    }
}

impl Body for TappedBody {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(inner).poll_frame(cx));
        if let Some(Ok(frame)) = &frame {
            self.tap.on_frame(frame);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}
