//! The client's side of one request: what it sends and what it is sent, each independent of the other.

use std::future::{Future, poll_fn};
use std::sync::Arc;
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

use super::exchange::{self, BodyChunk, Exchange};
use crate::error::Failure;

/// What is left of a request's body after its answer may be read and dropped, so that the connection
/// stays usable: a larger rest costs more than a new connection. Bytes.
const MAX_DRAINED: usize = 256 << 10;
/// How long reading such a rest may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// What is read and dropped of a client that goes on sending after its last answer, bytes.
const MAX_LINGERED: usize = 16 << 20;
/// How long that may take. NGINX has 5 s between two reads.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The client side of one request. Unlike the session it can be shared, so both directions run concurrently.
pub(crate) struct Client {
    exchange: Arc<dyn Exchange>,
}

impl Client {
    /// The client of a session that [`super::session`] created.
    pub(crate) fn of(session: &ServerSession) -> Result<Client> {
        let exchange = exchange::of(session.req_header()).ok_or_else(|| Failure::Internal.into_error())?;
        Ok(Client { exchange })
    }

    /// The next piece of the request's body. Cancel safe. After [`BodyChunk::End`] it says so again.
    pub(crate) async fn read(&self, limit: Option<Duration>) -> Result<BodyChunk> {
        let chunk = poll_fn(|cx| self.exchange.poll_read(cx));
        with_timeout(limit, chunk, (ErrorType::ReadTimedout, "the request's body is silent"))
            .await
            .map_err(|e| e.into_down())
    }

    /// Breaks an answer off that cannot be finished. What was sent of it reaches the client first.
    pub(crate) async fn abort_response(&self) {
        if self.exchange.is_multiplexed() {
            sleep(FLUSH_DELAY).await;
        }
        self.exchange.abort(Reason::INTERNAL_ERROR);
    }

    /// Aborts the response at once. For HTTP/2 the code is `CANCEL`: `REFUSED_STREAM` would claim that the request was not
    /// processed, and `NO_ERROR` that the response is complete (RFC 9113, sections 7 and 8.1).
    pub(crate) fn cancel(&self) {
        self.exchange.abort(Reason::CANCEL);
    }

    /// The last piece that was read ended the body, and nothing follows it.
    pub(crate) fn body_ended(&self) -> bool {
        self.exchange.request_done()
    }

    /// Keeps the connection after this request, if the client wants it, too, and its head was such that what
    /// follows it can be trusted.
    pub(crate) fn set_keep_alive(&self, keep_alive: bool) {
        self.exchange.set_keep_alive(keep_alive);
    }

    /// Tells a client that waits for it to send its body (RFC 9110, section 10.1.1). Somebody is known to
    /// take the body by then, so an early refusal saves the upload. A service's own 100 would come a round
    /// trip later, and curl waits for one second only.
    pub(crate) async fn send_continue(&self, keep_alive: bool, limit: Option<Duration>) -> Result<()> {
        self.set_keep_alive(keep_alive);
        self.queue_head(ResponseHeader::build_no_case(StatusCode::CONTINUE, Some(0))?, false)?;
        self.flush(limit).await
    }

    /// Waits until the client has gone, after the whole body was read. Bytes of a pipelined next
    /// request are kept for it.
    pub(crate) async fn disconnected(&self) -> Box<Error> {
        poll_fn(|cx| self.exchange.poll_disconnect(cx)).await.into_down()
    }

    /// Queues the head of the answer, or an informational one. `end`: nothing follows. The date is the service's own:
    /// caches count an answer's age by it. It is added where there is none (RFC 9110, section 6.6.1).
    pub(crate) fn queue_head(&self, mut head: ResponseHeader, end: bool) -> Result<()> {
        if !head.status.is_informational() && !head.headers.contains_key(header::DATE) {
            head.insert_header(header::DATE, get_cached_date())?;
        }
        self.exchange.send_head(head, end)
    }

    /// Queues a piece of the answer's body. [`Client::flush`] comes before the next, unless [`Client::has_room`].
    pub(crate) fn queue(&self, data: Bytes, end: bool) -> Result<()> {
        self.exchange.queue(data, end)
    }

    /// May one more piece be queued, to go out in one write with what is queued?
    pub(crate) fn has_room(&self) -> bool {
        self.exchange.has_room()
    }

    /// Queues the end of the answer.
    pub(crate) fn queue_end(&self, trailers: Option<HeaderMap>) -> Result<()> {
        self.exchange.send_end(trailers)
    }

    /// Writes what is queued, within the limit. Cancel safe.
    pub(crate) async fn flush(&self, limit: Option<Duration>) -> Result<()> {
        let written = poll_fn(|cx| self.exchange.poll_flush(cx));
        with_timeout(limit, written, (ErrorType::WriteTimedout, "the client does not read"))
            .await
            .map_err(|e| e.into_down())
    }

    /// Ends the way to the client: it sees the end of what it is sent and may still send.
    pub(crate) async fn close_write(&self) {
        poll_fn(|cx| self.exchange.poll_close_write(cx)).await;
    }

    /// Leaves the connection as its next request needs it: a small rest of the body is read and dropped,
    /// so that it stays usable. A client that sends more loses it, but not its answer: the connection is
    /// closed in stages (RFC 9112, section 9.6), since a reset would take unread bytes away from it. An HTTP/2
    /// stream with more is reset as its session is dropped (RFC 9113, section 8.1); with a small rest it is not,
    /// since h2 counts what comes for too many streams that it has reset as an attack.
    pub(crate) async fn drain_body(&self) {
        if self.body_ended() || self.discard(MAX_DRAINED, DRAIN_TIMEOUT).await {
            return;
        }
        if self.exchange.is_multiplexed() {
            return;
        }
        self.set_keep_alive(false);
        self.close_write().await;
        self.discard(MAX_LINGERED, LINGER_TIMEOUT).await;
    }

    /// Reads and drops up to `bytes`. Returns true if that was the rest of the body.
    async fn discard(&self, bytes: usize, time: Duration) -> bool {
        let discarded = async {
            let mut dropped = 0;
            while dropped <= bytes {
                match self.read(None).await {
                    Ok(BodyChunk::Data(data)) => dropped += data.len(),
                    Ok(BodyChunk::Trailers(_) | BodyChunk::End) => return true,
                    Err(_) => return false,
                }
            }
            false
        };
        timeout(time, discarded).await.unwrap_or(false)
    }
}

/// Gives a piece of work a limit; without one it takes as long as it takes.
async fn with_timeout<T>(
    limit: Option<Duration>,
    work: impl Future<Output = Result<T>>,
    on_timeout: (ErrorType, &'static str),
) -> Result<T> {
    let Some(limit) = limit else { return work.await };
    let mut work = std::pin::pin!(work);
    // Most is done at once, and needs neither a timer nor room for one.
    if let Some(done) = work.as_mut().now_or_never() {
        return done;
    }
    match Box::pin(timeout(limit, work)).await {
        Ok(done) => done,
        Err(_) => Error::e_explain(on_timeout.0, on_timeout.1),
    }
}
