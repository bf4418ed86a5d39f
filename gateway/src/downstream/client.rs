//! A handle to the client side of a request, with independent read and write directions.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::Reason;
use http::{HeaderMap, StatusCode, header};
use piko_tunnel::limits::FLUSH_DELAY;
use pingora_core::protocols::http::ServerSession;
use pingora_core::protocols::http::date::get_cached_date;
use pingora_error::{Error, ErrorType, Result};
use pingora_http::ResponseHeader;
use tokio::time::{sleep, timeout};

use super::exchange::{self, BodyChunk, ClientExchange, MAX_DRAIN};
use piko_policy::Failure;

/// The largest unread body of an HTTP/2 stream, in bytes, that is drained rather than reset.
const MAX_STREAM_DRAIN: u64 = 256 << 10;
/// The timeout for draining an HTTP/2 stream.
const STREAM_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for draining an HTTP/1 connection. NGINX allows 5 s between reads.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The client side of one request. Unlike the session it can be shared, so both directions run concurrently.
#[derive(Clone)]
pub(crate) struct Client {
    exchange: Arc<dyn ClientExchange>,
}

impl Client {
    /// Returns the client of a session that [`super::session`] created.
    pub(crate) fn of(session: &ServerSession) -> Result<Client> {
        let exchange = exchange::of(session.req_header()).ok_or_else(|| Failure::Internal.into_error())?;
        Ok(Client { exchange })
    }

    /// Reads the next request body chunk, and keeps returning [`BodyChunk::End`] after the end. This is cancel safe.
    pub(crate) async fn read(&self, limit: Option<Duration>) -> Result<BodyChunk> {
        let chunk = poll_fn(|cx| {
            let chunk = self.exchange.poll_read(cx);
            if let Poll::Ready(Ok(BodyChunk::Trailers(_))) = chunk {
                self.exchange.stats().note_trailers();
            }
            chunk
        });
        with_timeout(limit, chunk, (ErrorType::ReadTimedout, "request body read timed out"))
            .await
            .map_err(|e| e.into_down())
    }

    /// Aborts a response that cannot be completed, after the part already sent has reached the client.
    pub(crate) async fn abort_response(&self) {
        if self.exchange.is_multiplexed() {
            sleep(FLUSH_DELAY).await;
        }
        self.exchange.abort(Reason::INTERNAL_ERROR);
    }

    /// Aborts the response at once. For HTTP/2 the code is `CANCEL`: `REFUSED_STREAM` would claim that the request was
    /// not processed, and `NO_ERROR` that the response is complete (RFC 9113, sections 7 and 8.1).
    pub(crate) fn cancel(&self) {
        self.exchange.abort(Reason::CANCEL);
    }

    /// Returns a number that grows as the request is consumed: see [`ClientExchange::read_position`].
    pub(crate) fn read_position(&self) -> usize {
        self.exchange.read_position()
    }

    /// Returns whether the request body has been read completely.
    pub(crate) fn body_ended(&self) -> bool {
        self.exchange.request_done()
    }

    /// Sets whether to reuse the connection. Reuse also requires that the client wants it and that the request's
    /// framing was valid.
    pub(crate) fn set_keep_alive(&self, keep_alive: bool) {
        self.exchange.set_keep_alive(keep_alive);
    }

    /// Sends `100 Continue` (RFC 9110, section 10.1.1). The caller does this once an upstream is selected, so an
    /// earlier rejection saves the upload. The service's own 100 would take another round trip, and curl waits only one
    /// second.
    pub(crate) async fn send_continue(&self, keep_alive: bool, limit: Option<Duration>) -> Result<()> {
        self.set_keep_alive(keep_alive);
        self.queue_head(ResponseHeader::build_no_case(StatusCode::CONTINUE, Some(0))?)?;
        self.flush(limit).await
    }

    /// Waits for the client to disconnect. Do not read meanwhile. Unread and pipelined bytes are preserved.
    pub(crate) async fn disconnected(&self) -> Box<Error> {
        poll_fn(|cx| self.exchange.poll_disconnect(cx)).await.into_down()
    }

    /// Waits for the client to disconnect, without timing out a half-closed one: see [`ClientExchange::poll_reset`].
    pub(crate) async fn until_reset(&self) -> Box<Error> {
        poll_fn(|cx| self.poll_reset(cx)).await
    }

    /// Polls [`Client::until_reset`].
    pub(crate) fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.exchange.poll_reset(cx).map(|error| error.into_down())
    }

    /// Runs `wait`, and cancels it if the client disconnects. `wait` must not read from the client.
    pub(crate) fn unless_disconnected<T>(
        &self,
        mut wait: Pin<&mut impl Future<Output = T>>,
    ) -> impl Future<Output = Result<T, Failure>> {
        let mut has_waited = false;
        poll_fn(move |cx| {
            let output = wait.as_mut().poll(cx);
            has_waited |= output.is_pending();
            if has_waited && self.exchange.poll_reset(cx).is_ready() {
                return Poll::Ready(Err(Failure::ClientClosed));
            }
            output.map(Ok)
        })
    }

    /// Runs `work` to its end, and sets `has_left` if the client disconnects meanwhile. `work` may read from the
    /// client.
    pub(crate) fn watch_during<T>(
        &self,
        mut work: Pin<&mut impl Future<Output = T>>,
        has_left: &mut bool,
    ) -> impl Future<Output = T> {
        let mut is_waiting = false;
        poll_fn(move |cx| {
            // Watching for a disconnect reads ahead, so it must come before a poll of `work`, which would otherwise
            // miss the data.
            if is_waiting && !*has_left {
                *has_left = self.exchange.poll_reset(cx).is_ready();
            }
            let output = work.as_mut().poll(cx);
            if output.is_pending() && !is_waiting {
                // The first poll has skipped the watch, so another one must start it.
                is_waiting = true;
                cx.waker().wake_by_ref();
            }
            output
        })
    }

    /// Copies what a TCP client has sent so far, from `offset` on: see [`ClientExchange::poll_peek`]. This is cancel
    /// safe.
    pub(crate) async fn peek(&self, offset: usize) -> Result<Bytes> {
        poll_fn(|cx| self.exchange.poll_peek(cx, offset)).await.map_err(|e| e.into_down())
    }

    /// Queues a final or informational response head, and leaves the response open.
    pub(crate) fn queue_head(&self, mut head: ResponseHeader) -> Result<()> {
        add_missing_date(&mut head)?;
        self.exchange.send_head(head, false)
    }

    /// Queues a final response head that ends the response, because no body follows.
    pub(crate) fn queue_head_only(&self, mut head: ResponseHeader) -> Result<()> {
        add_missing_date(&mut head)?;
        self.exchange.send_head(head, true)
    }

    /// Queues a response body chunk. Call [`Client::flush`] before the next one, unless [`Client::has_room`].
    pub(crate) fn queue_chunk(&self, data: Bytes) -> Result<()> {
        self.exchange.queue(data, false)
    }

    /// Queues a response body chunk that ends the response.
    pub(crate) fn queue_last_chunk(&self, data: Bytes) -> Result<()> {
        self.exchange.queue(data, true)
    }

    /// Returns whether another chunk can be batched into the pending write.
    pub(crate) fn has_room(&self) -> bool {
        self.exchange.has_room()
    }

    /// Queues the end of the response.
    pub(crate) fn queue_end(&self, trailers: Option<HeaderMap>) -> Result<()> {
        self.exchange.send_end(trailers)
    }

    /// Writes the queued data within `limit`. This is cancel safe.
    pub(crate) async fn flush(&self, limit: Option<Duration>) -> Result<()> {
        let written = poll_fn(|cx| self.exchange.poll_flush(cx));
        with_timeout(limit, written, (ErrorType::WriteTimedout, "client write timed out"))
            .await
            .map_err(|e| e.into_down())
    }

    /// Half-closes the connection: the client sees EOF and can still send.
    pub(crate) async fn close_write(&self) {
        poll_fn(|cx| self.exchange.poll_close_write(cx)).await;
    }

    /// Discards the unread request body after the response.
    ///
    /// An HTTP/1 connection stays open if the response said so: a load balancer reuses it as soon as it has written the
    /// body, and would lose another client's request. Otherwise it gets a lingering close (RFC 9112, section 9.6),
    /// because a TCP reset could discard the response before the client reads it.
    ///
    /// An HTTP/2 stream is reset when its session is dropped (RFC 9113, section 8.1). A small remainder is drained
    /// first, because h2 treats frames for too many reset streams as an attack.
    pub(crate) async fn drain_body(&self) {
        if self.body_ended() {
            return;
        }
        if self.exchange.is_multiplexed() {
            return self.discard(MAX_STREAM_DRAIN, STREAM_DRAIN_TIMEOUT).await;
        }

        if !self.exchange.keep_alive() {
            self.close_write().await;
        }
        self.discard(MAX_DRAIN, DRAIN_TIMEOUT).await;
    }

    /// Reads and discards the body, up to `bytes` and for at most `time`.
    async fn discard(&self, bytes: u64, time: Duration) {
        let discarding = async {
            let mut discarded = 0;
            while discarded <= bytes
                && let Ok(BodyChunk::Data(data)) = self.read(None).await
            {
                discarded += data.len() as u64;
            }
        };
        let _ = timeout(time, discarding).await;
    }
}

/// Adds `Date` to a final response that has none (RFC 9110, section 6.6.1). The service's own is kept, because caches
/// compute age from it.
fn add_missing_date(head: &mut ResponseHeader) -> Result<()> {
    if !head.status.is_informational() && !head.headers.contains_key(header::DATE) {
        head.insert_header(header::DATE, get_cached_date())?;
    }
    Ok(())
}

/// Runs `work` with an optional timeout.
async fn with_timeout<T>(
    limit: Option<Duration>,
    work: impl Future<Output = Result<T>>,
    on_timeout: (ErrorType, &'static str),
) -> Result<T> {
    let Some(limit) = limit else { return work.await };
    let mut work = std::pin::pin!(work);
    // Most operations complete immediately and need no timer.
    if let Some(done) = work.as_mut().now_or_never() {
        return done;
    }
    match Box::pin(timeout(limit, work)).await {
        Ok(done) => done,
        Err(_) => Error::e_explain(on_timeout.0, on_timeout.1),
    }
}
