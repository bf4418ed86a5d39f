//! The connection to a service that speaks HTTP/2: all requests of a thread share it.
//!
//! On h2, since hyper's client has no word for informational answers over HTTP/2, and takes a reset by `CANCEL` or
//! `NO_ERROR` for the end of a body.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Reason, RecvStream};
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use piko_tunnel::FrameSize;
use piko_tunnel::io::BoxIo;
use piko_tunnel::io::write_buffer::BufferedIo;
use piko_tunnel::limits::{MAX_FRAME, MAX_HEADER_LIST, MAX_REMEMBERED_RESETS, MAX_SEND_BUFFER};
use piko_tunnel::stream::send::{SendBodyError, Sender};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::body::{Body, ReplayBody};
use super::error::{Failure, NoResponse};
use super::h1::ExchangeError;
use super::informational::InformationalSender;
use super::keepalive::{self, Activity, OpenRequest};
use crate::limits::{CONNECTION_WINDOW, INITIAL_MAX_STREAMS, STREAM_WINDOW};

/// The connection that new requests take.
#[derive(Default)]
pub(crate) struct Slot(Mutex<Option<SharedConnection>>);

/// A connection with many requests. It ends with the last of its users.
#[derive(Clone)]
pub(crate) struct SharedConnection {
    /// One request at a time: those beyond what the service takes wait for their turn, and have not been sent.
    sender: Arc<AsyncMutex<SendRequest<Bytes>>>,
    activity: Arc<Activity>,
    driver: Arc<AbortOnDropHandle<()>>,
}

impl Slot {
    pub(crate) fn live(&self) -> Option<SharedConnection> {
        let slot = self.0.lock();
        slot.as_ref().filter(|connection| connection.is_live()).cloned()
    }

    /// New requests take it no more.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// HTTP/2 on a new connection, which new requests take from now on. Those on the one before finish there.
    pub(crate) async fn start(&self, io: BoxIo) -> Result<SharedConnection, Failure> {
        let io = BufferedIo::new(io);
        let (sender, mut connection) = Builder::new()
            .enable_push(false)
            .initial_max_send_streams(INITIAL_MAX_STREAMS)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MAX_FRAME)
            .max_header_list_size(MAX_HEADER_LIST)
            .max_send_buffer_size(MAX_SEND_BUFFER)
            // Of clients that hung up: their late frames must not end the connection for all others.
            .max_concurrent_reset_streams(MAX_REMEMBERED_RESETS)
            .max_local_error_reset_streams(None)
            .handshake::<_, Bytes>(io.clone())
            .await
            .map_err(|_| Failure::Closed)?;
        let activity = Arc::new(Activity::default());
        let watched = activity.clone();
        let driver = tokio::spawn(async move {
            let Some(pings) = connection.ping_pong() else { return };
            tokio::select! {
                ended = poll_fn(|cx| io.turn(cx, |cx| Pin::new(&mut connection).poll(cx))) => {
                    let error = ended.err();
                    debug!(error = error.map(tracing::field::display), "connection to the service ended");
                }
                () = keepalive::watch(pings, &watched) => debug!("service does not answer: connection given up"),
            }
        });
        let driver = Arc::new(AbortOnDropHandle::new(driver));
        let started = SharedConnection { sender: Arc::new(AsyncMutex::new(sender)), activity, driver };
        *self.0.lock() = Some(started.clone());
        Ok(started)
    }
}

impl SharedConnection {
    /// Does it take requests? A service that says GOAWAY takes none beyond those it has.
    fn is_live(&self) -> bool {
        if self.driver.is_finished() {
            return false;
        }
        // A request has its turn: it finds out whether the connection still takes one.
        let Ok(mut sender) = self.sender.try_lock() else { return true };
        !matches!(sender.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)))
    }

    /// Sends a request and waits for the head of its answer, moving the request's body meanwhile.
    pub(crate) async fn exchange(
        self,
        mut request: Request<Body>,
    ) -> Result<(Response<Http2Body>, H2Stream), ExchangeError> {
        let hints = request.extensions_mut().remove::<InformationalSender>();
        let in_flight = self.activity.begin();
        let mut sender = self.sender.lock().await;
        if let Err(error) = poll_fn(|cx| sender.poll_ready(cx)).await {
            debug!(%error, "connection to the service is over");
            return Err(ExchangeError::Refused(request.into_body()));
        }
        let (parts, body) = request.into_parts();
        let end = body.is_end_stream();
        let body = ReplayBody::new(body);
        let sent = sender.send_request(Request::from_parts(parts, ()), end);
        drop(sender);
        let (mut response, stream) = sent.map_err(|error| classify(&error, &body))?;
        let upload =
            (!end).then(|| Box::pin(Sender::new(stream, FrameSize::ANY).body(body.clone())) as Upload);
        let mut stream = H2Stream { upload, _connection: self };
        let head = poll_fn(|cx| {
            if let Poll::Ready(Err(UploadAborted)) = stream.drive(cx) {
                return Poll::Ready(Err(ExchangeError::Failed(NoResponse::ClientGone)));
            }
            poll_head(&mut response, hints.as_ref(), cx).map_err(|error| classify(&error, &body))
        })
        .await?;
        body.release();
        in_flight.received();
        let received = |stream| Http2Body { stream, unreleased: 0, data_done: false, in_flight };
        Ok((head.map(received), stream))
    }
}

/// The final head. Informational ones, which come before it, go to `hints`.
fn poll_head(
    response: &mut ResponseFuture,
    hints: Option<&InformationalSender>,
    cx: &mut Context<'_>,
) -> Poll<Result<Response<RecvStream>, h2::Error>> {
    // The final head is polled for only when no informational one can come before it: h2 drops those it meets then.
    while let Some(Ok(head)) = ready!(response.poll_informational(cx)) {
        if let Some(hints) = hints {
            hints.push(head.status(), head.headers());
        }
    }
    Pin::new(response).poll(cx)
}

/// Why there is no answer to a request with that body.
fn classify(error: &h2::Error, body: &ReplayBody) -> ExchangeError {
    debug!(%error, "service failed");
    if error.is_remote() && error.reason() == Some(Reason::HTTP_1_1_REQUIRED) {
        return ExchangeError::Http1Required(body.rewind());
    }
    // h2 fails by a GOAWAY of the service's only the streams that it excludes: nothing was done with them (RFC 9113,
    // section 8.7).
    let refused = error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM);
    if error.is_remote() && refused {
        return body.rewind().map_or(ExchangeError::ClosedEarly, ExchangeError::Refused);
    }
    if error.is_go_away() || error.is_io() {
        return ExchangeError::ClosedEarly;
    }
    ExchangeError::Failed(Failure::BadResponse.into())
}

type Upload = Pin<Box<dyn Future<Output = Result<(), SendBodyError<<Body as HttpBody>::Error>>> + Send>>;

/// The client's body broke off: the service must not take it for whole, nor its answer for one to all of it.
pub(crate) struct UploadAborted;

/// A request under way: what of its body is still to be sent, and the connection, which lives no longer than its users.
pub(crate) struct H2Stream {
    upload: Option<Upload>,
    _connection: SharedConnection,
}

impl H2Stream {
    /// Moves the request's body. Ready when it is sent, or the service wants no more of it.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), UploadAborted>> {
        let Some(upload) = &mut self.upload else { return Poll::Ready(Ok(())) };
        let sent = ready!(upload.as_mut().poll(cx));
        self.upload = None;
        match sent {
            Err(SendBodyError::Source(_)) => Poll::Ready(Err(UploadAborted)),
            // The service has ended the stream: its answer, or the lack of one, says why.
            Ok(()) | Err(SendBodyError::Stream(_)) => Poll::Ready(Ok(())),
        }
    }

    /// Sends the rest of the request's body after its answer, within a limit.
    pub(crate) async fn finish(mut self, limit: Duration) {
        let _ = timeout(limit, poll_fn(|cx| self.drive(cx))).await;
    }
}

/// The body of an answer. The window of a chunk is given back when the next one is asked for.
pub(crate) struct Http2Body {
    stream: RecvStream,
    unreleased: usize,
    data_done: bool,
    in_flight: OpenRequest,
}

impl HttpBody for Http2Body {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let unreleased = std::mem::take(&mut self.unreleased);
        if unreleased > 0 {
            // It fails only for more than is held.
            let _ = self.stream.flow_control().release_capacity(unreleased);
        }
        if !self.data_done {
            if let Some(data) = ready!(self.stream.poll_data(cx)) {
                self.in_flight.received();
                return Poll::Ready(Some(data.map(|data| {
                    self.unreleased = data.len();
                    Frame::data(data)
                })));
            }
            self.data_done = true;
        }
        let trailers: Option<HeaderMap> = ready!(self.stream.poll_trailers(cx))?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
