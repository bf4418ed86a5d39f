//! An HTTP/2 connection to a service, shared by all requests of one thread.
//!
//! It uses h2 directly, because hyper's client does not expose informational responses over HTTP/2, and treats a reset
//! with `CANCEL` or `NO_ERROR` as the end of a body.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use piko_tunnel::flow::recv_buffer::RecvBuffer;
use piko_tunnel::io::BoxIo;
use piko_tunnel::io::write_buffer::BufferedIo;
use piko_tunnel::limits::{MAX_FRAME, MAX_HEADER_LIST, MAX_REMEMBERED_RESETS, MAX_SEND_BUFFER};
use piko_tunnel::stream::send::{SendBodyError, Sender};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::body::{Body, ReplayBody};
use super::error::{AgentFailure, ExchangeError, NoResponse, UploadAborted};
use super::head::{OnInformational, ResponseHead, auth_challenge, normalize};
use super::keepalive::{self, Activity, OpenRequest};
use crate::limits::{CONNECTION_WINDOW, INITIAL_MAX_STREAMS, STREAM_WINDOW};

/// The holder of the connection that new requests use.
#[derive(Default)]
pub(crate) struct Slot(Mutex<Option<SharedConnection>>);

/// A multiplexed connection, which closes when its last handle is dropped.
#[derive(Clone)]
pub(crate) struct SharedConnection {
    /// The opener of streams, which one request locks at a time. Requests beyond the service's stream limit queue here,
    /// unsent.
    sender: Arc<AsyncMutex<SendRequest<Bytes>>>,
    activity: Arc<Activity>,
    driver: Arc<AbortOnDropHandle<()>>,
}

impl Slot {
    /// Returns the current connection, if it accepts new requests.
    pub(crate) fn live(&self) -> Option<SharedConnection> {
        let slot = self.0.lock();
        slot.as_ref().filter(|connection| connection.is_live()).cloned()
    }

    /// Stops giving the current connection to new requests.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Starts HTTP/2 on a new connection and makes it current. Requests on the previous connection finish there.
    pub(crate) async fn start(&self, io: BoxIo) -> Result<SharedConnection, AgentFailure> {
        let io = BufferedIo::new(io);
        let handshake = builder().handshake::<_, Bytes>(io.clone());
        let (sender, mut connection) = handshake.await.map_err(|_| AgentFailure::Closed)?;

        let activity = Arc::new(Activity::default());
        let watched = activity.clone();
        let driver = tokio::spawn(async move {
            let Some(pings) = connection.ping_pong() else { return };
            tokio::select! {
                ended = poll_fn(|cx| io.turn(cx, |cx| Pin::new(&mut connection).poll(cx))) => {
                    let error = ended.err();
                    debug!(error = error.map(tracing::field::display), "connection to the service ended");
                }
                () = keepalive::watch(pings, &watched) => debug!("PING to the service timed out; closing the connection"),
            }
        });

        let driver = Arc::new(AbortOnDropHandle::new(driver));
        let started = SharedConnection { sender: Arc::new(AsyncMutex::new(sender)), activity, driver };
        *self.0.lock() = Some(started.clone());
        Ok(started)
    }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .enable_push(false)
        .initial_max_send_streams(INITIAL_MAX_STREAMS)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .max_header_list_size(MAX_HEADER_LIST)
        .max_send_buffer_size(MAX_SEND_BUFFER)
        // Late frames on streams that clients canceled must not close the shared connection.
        .max_concurrent_reset_streams(MAX_REMEMBERED_RESETS)
        .max_local_error_reset_streams(None);
    builder
}

impl SharedConnection {
    /// Returns whether the connection accepts new requests. It does not after a GOAWAY.
    fn is_live(&self) -> bool {
        if self.driver.is_finished() {
            return false;
        }
        // If another request holds the lock, `exchange` detects a closed connection later.
        let Ok(mut sender) = self.sender.try_lock() else { return true };
        !matches!(sender.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)))
    }

    /// Sends a request and waits for the response head, uploading the body meanwhile.
    pub(crate) async fn exchange(
        self,
        request: Request<Body>,
        on_informational: OnInformational<'_>,
    ) -> Result<(ResponseHead, Box<H2Stream>), ExchangeError> {
        let in_flight = self.activity.begin();
        let mut sender = self.sender.lock().await;
        if let Err(error) = poll_fn(|cx| sender.poll_ready(cx)).await {
            debug!(%error, "connection to the service is closed");
            return Err(ExchangeError::Refused(request.into_body()));
        }

        let (parts, body) = request.into_parts();
        let end = body.is_end_stream();
        let body = ReplayBody::new(body);
        let sent = sender.send_request(Request::from_parts(parts, ()), end);
        // h2 keeps one waker for a queued stream, which its upload and the next request's `poll_ready` would overwrite
        // for each other. An error here also fails the response.
        let _ = poll_fn(|cx| sender.poll_ready(cx)).await;
        drop(sender);
        let (mut response, stream) = sent.map_err(|error| classify(&error, &body))?;

        let mut upload = Upload::start(stream, &body, end);
        let head = poll_fn(|cx| {
            if let Poll::Ready(Err(UploadAborted)) = upload.poll(cx) {
                return Poll::Ready(Err(ExchangeError::Failed(NoResponse::ClientGone)));
            }
            poll_head(&mut response, on_informational, cx).map_err(|error| classify(&error, &body))
        })
        .await?;
        body.release();
        in_flight.received();

        let (mut parts, stream) = head.into_parts();
        let challenge = auth_challenge(&parts);
        normalize(&mut parts)?;
        let body =
            Http2Body { stream: RecvBuffer::new(stream, 0), unreleased: 0, data_done: false, in_flight };
        Ok((ResponseHead { parts, challenge }, Box::new(H2Stream { upload, body, _connection: self })))
    }
}

/// Polls for the final response head, passing informational responses to `on_informational`.
fn poll_head(
    response: &mut ResponseFuture,
    on_informational: OnInformational<'_>,
    cx: &mut Context<'_>,
) -> Poll<Result<Response<RecvStream>, h2::Error>> {
    // Drain informational responses first: h2 discards any that it finds while polling for the final head.
    while let Some(Ok(head)) = ready!(response.poll_informational(cx)) {
        on_informational(head.status(), head.into_parts().0.headers);
    }
    Pin::new(response).poll(cx)
}

/// Classifies a stream error. `body` is rewound if the request can be retried.
fn classify(error: &h2::Error, body: &ReplayBody) -> ExchangeError {
    debug!(%error, "service failed");
    if error.is_remote() && error.reason() == Some(Reason::HTTP_1_1_REQUIRED) {
        return ExchangeError::Http1Required(body.rewind());
    }
    // On a remote GOAWAY, h2 fails only the streams above its last stream ID, which the service has not processed (RFC
    // 9113, section 8.7).
    let refused = error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM);
    if error.is_remote() && refused {
        return body.rewind().map_or(ExchangeError::ClosedEarly, ExchangeError::Refused);
    }
    if error.is_go_away() || error.is_io() {
        return ExchangeError::ClosedEarly;
    }
    ExchangeError::Failed(AgentFailure::BadResponse.into())
}

type Sending = Pin<Box<dyn Future<Output = Result<(), SendBodyError<<Body as HttpBody>::Error>>> + Send>>;

/// A request in flight: its remaining upload, its response body, and a handle that keeps the connection open.
pub struct H2Stream {
    pub(crate) upload: Upload,
    pub(crate) body: Http2Body,
    _connection: SharedConnection,
}

impl H2Stream {
    /// Sends the rest of the request body after the response, for at most `limit`.
    pub(crate) async fn finish(self: Box<Self>, limit: Duration) {
        let H2Stream { mut upload, body, _connection } = *self;
        drop(body);
        let _ = timeout(limit, poll_fn(|cx| upload.poll(cx))).await;
    }
}

/// The part of a request body that is still to be sent.
pub(crate) struct Upload(Option<Sending>);

impl Upload {
    /// Starts sending `body`, unless the request's head was its `end`.
    fn start(stream: SendStream<Bytes>, body: &ReplayBody, end: bool) -> Upload {
        if end {
            return Upload(None);
        }
        Upload(Some(Box::pin(Sender::unmetered(stream).body(body.clone()))))
    }

    /// Drives the upload, and is ready once the body is sent or the service stops accepting it.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), UploadAborted>> {
        let Some(sending) = &mut self.0 else { return Poll::Ready(Ok(())) };
        let sent = ready!(sending.as_mut().poll(cx));
        self.0 = None;
        match sent {
            Err(SendBodyError::Source(_)) => Poll::Ready(Err(UploadAborted)),
            // The service ended the stream. Its response, or the lack of one, reports why.
            Ok(()) | Err(SendBodyError::Stream(_)) => Poll::Ready(Ok(())),
        }
    }
}

/// A response body. A chunk's flow-control capacity is released when the next chunk is polled.
pub(crate) struct Http2Body {
    stream: RecvBuffer,
    /// The length of the last chunk, whose capacity has not been released yet.
    unreleased: usize,
    data_done: bool,
    in_flight: OpenRequest,
}

impl Http2Body {
    /// Merges the small frames that arrive while the reader waits for a slow client. In h2, each costs hundreds of
    /// bytes.
    pub(crate) fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if !self.data_done {
            self.stream.read_ahead(cx);
        }
    }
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
            self.stream.release(unreleased);
        }
        if !self.data_done {
            if let Some(data) = ready!(self.stream.poll_data(cx)) {
                self.in_flight.received();
                let data = data?;
                self.unreleased = data.len();
                return Poll::Ready(Some(Ok(Frame::data(data))));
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
