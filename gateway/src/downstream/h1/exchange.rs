//! The exchange for an HTTP/1 connection, reused for each of its requests.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::Reason;
use http::{HeaderMap, StatusCode, Version, header};
use parking_lot::Mutex;
use piko_net::Conn;
use piko_tunnel::limits::BYTE_STREAM_TIMEOUT_FACTOR;
use piko_wire::framing::Framing;
use piko_wire::headers;
use piko_wire::http1::body::Decoder;
use pingora_error::{Error, ErrorType, OrErr as _, Result};
use pingora_http::{RequestHeader, ResponseHeader};
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::body;
use super::half_close::{HalfClosedWatch, Wait, Watched, disconnect_error, is_closed};
use super::head::{Reader, RefusedHead};
use super::read_buffer::{BufferedConn, STACK_BUFFER};
use super::response::{ResponseOptions, ResponseWriter};
use crate::downstream::exchange::{BodyChunk, ClientExchange, ExchangeStats, MAX_DRAIN};

/// The maximum number of pipelined bytes to buffer. The rest stays in the socket.
const MAX_READ_AHEAD: usize = 64 << 10;

/// A connection and its current request.
pub(crate) struct Http1 {
    state: Mutex<State>,
    stats: ExchangeStats,
}

struct State {
    io: BufferedConn,
    reader: Reader,
    body: Decoder,
    options: ResponseOptions,
    response: ResponseWriter,
    /// The client requested keep-alive.
    client_keep_alive: bool,
    /// The method is safe (RFC 9110, section 9.2.1).
    is_safe: bool,
    /// The time since which the client has been waiting, unless its method is safe: see [`Watched::unsafe_since`].
    unsafe_since: Option<Instant>,
    /// The connection can still be reused.
    keep_alive: bool,
    /// The watch for a disconnect, once the client half-closes or the read-ahead limit is reached. It is boxed because
    /// it is rarely needed.
    half_closed: Option<Box<HalfClosedWatch>>,
}

impl Http1 {
    pub(crate) fn new(conn: Conn) -> Http1 {
        let state = State {
            io: BufferedConn::new(conn),
            reader: Reader::default(),
            body: Decoder::Done,
            options: ResponseOptions::default(),
            response: ResponseWriter::default(),
            client_keep_alive: true,
            is_safe: true,
            unsafe_since: None,
            keep_alive: true,
            half_closed: None,
        };
        Http1 { state: Mutex::new(state), stats: ExchangeStats::default() }
    }

    /// Reads the next request head, with up to `max_bytes` of headers. Returns `None` on disconnect or timeout.
    pub(crate) async fn next(&mut self, max_bytes: usize) -> Option<Result<RequestHeader, Box<RefusedHead>>> {
        let State { io, reader, .. } = self.state.get_mut();
        // The loop is bounded by the head size limit.
        poll_fn(|cx| {
            loop {
                match reader.take(&mut io.read, max_bytes) {
                    Ok(Some(head)) => return Poll::Ready(Some(Ok(head))),
                    Ok(None) => {}
                    Err(refused) => return Poll::Ready(Some(Err(refused))),
                }
                let wanted = io.read.len() as u64;
                match ready!(io.poll_fill(cx, wanted)) {
                    Ok(0) | Err(_) => return Poll::Ready(None),
                    Ok(_) => {}
                }
            }
        })
        .await
    }

    /// Starts a request. `framing` is `None` if the body framing is invalid, which rules out connection reuse.
    pub(crate) fn begin(&mut self, head: &RequestHeader, framing: Option<Framing>) {
        let state = self.state.get_mut();
        state.client_keep_alive = framing.is_some() && wants_keep_alive(head);
        state.keep_alive = state.client_keep_alive;
        state.body = Decoder::new(framing.unwrap_or_default());
        state.is_safe = head.method.is_safe();
        state.options = ResponseOptions::of(head);
    }

    /// Probes a client whose FIN has arrived, and returns whether it has left. A script that only reads, and does not
    /// request keep-alive, is not probed, since it may expect the status line in one piece.
    pub(crate) async fn has_client_left(&mut self) -> bool {
        let state = self.state.get_mut();
        let may_probe = state.client_keep_alive || !state.is_safe;
        may_probe && is_closed(&mut state.io.conn, &mut state.response).await
    }

    /// Ends a request. Returns true if the connection can be reused: keep-alive is on and both messages are complete.
    pub(crate) fn finish(&mut self) -> bool {
        self.stats = ExchangeStats::default();
        let state = self.state.get_mut();
        let response = std::mem::take(&mut state.response);
        state.half_closed = None;
        state.unsafe_since = None;
        if state.io.read.is_empty() {
            // An idle connection holds no buffer.
            state.io.read = BytesMut::new();
        }
        state.keep_alive && state.body.is_done() && response.ended && response.is_flushed()
    }

    /// Switches to unframed bytes, as a 101 response does, without sending one.
    pub(crate) fn start_byte_stream(&self) {
        let state = &mut *self.state.lock();
        state.response.begun = true;
        state.start_byte_stream();
    }

    /// Returns whether part of the next request has been received.
    pub(crate) fn has_buffered_input(&mut self) -> bool {
        !self.state.get_mut().io.read.is_empty()
    }

    /// Returns a copy of the bytes that were read ahead, from `offset` on.
    pub(crate) fn buffered_input(&self, offset: usize) -> Bytes {
        Bytes::copy_from_slice(self.state.lock().io.read.get(offset..).unwrap_or_default())
    }

    /// Does a lingering close, so that the client can read the response (RFC 9112, section 9.6).
    pub(crate) async fn close(self) {
        let mut conn = self.state.into_inner().io.conn;
        if conn.wants_linger() {
            // `Conn` applies its own timeout. An error means that the client has already disconnected.
            let _ = conn.shutdown().await;
        }
    }
}

/// Returns whether the client requested a persistent connection (RFC 9112, section 9.3).
fn wants_keep_alive(head: &RequestHeader) -> bool {
    let has_option =
        |token| head.headers.get_all(header::CONNECTION).iter().any(|value| headers::has_token(value, token));
    if head.version == Version::HTTP_11 {
        !has_option("close")
    } else {
        has_option("keep-alive") && !has_option("close")
    }
}

impl State {
    fn start_byte_stream(&mut self) {
        self.body = Decoder::Raw;
        self.keep_alive = false;
        self.io.conn.extend_timeout(BYTE_STREAM_TIMEOUT_FACTOR);
        self.io.conn.set_unframed();
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        // The watch starts anew once a stalled upload moves.
        if !self.body.is_done() && !self.half_closed.as_ref().is_some_and(|watch| watch.has_seen_fin()) {
            self.half_closed = None;
            self.unsafe_since = None;
        }
        loop {
            match body::take(&mut self.body, &mut self.io.read) {
                Ok(Some(chunk)) => return Poll::Ready(Ok(chunk)),
                Ok(None) => {}
                Err(failure) => {
                    self.keep_alive = false;
                    return Poll::Ready(Err(failure.into_error()));
                }
            }

            let wanted = self.body.left();
            let read =
                ready!(self.io.poll_fill(cx, wanted)).or_err(ErrorType::ReadError, "reading request body")?;
            if read > 0 {
                continue;
            }

            // EOF ends a byte stream, and truncates any other body.
            self.keep_alive = false;
            if matches!(self.body, Decoder::Raw) {
                self.body = Decoder::Done;
                return Poll::Ready(Ok(BodyChunk::End));
            }
            return Poll::Ready(Error::e_explain(ErrorType::ConnectionClosed, "request body truncated"));
        }
    }

    /// Reads ahead until the client half-closes or the buffer is full, and then watches for a disconnect.
    fn poll_disconnect(&mut self, cx: &mut Context<'_>, wait: Wait) -> Poll<Box<Error>> {
        if !self.is_safe {
            self.unsafe_since.get_or_insert_with(Instant::now);
        }

        // The loop is bounded by `MAX_READ_AHEAD`.
        let watch = loop {
            if let Some(watch) = &mut self.half_closed {
                break watch;
            }
            let mut has_read_eof = false;
            if self.io.read.len() < MAX_READ_AHEAD {
                match ready!(self.io.poll_fill(cx, STACK_BUFFER as u64)) {
                    Ok(0) => has_read_eof = true,
                    Ok(_) => continue,
                    // This is a FIN without close_notify. The request's own framing shows whether it is complete.
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => has_read_eof = true,
                    Err(error) => return Poll::Ready(disconnect_error(&error)),
                }
            }
            self.half_closed = Some(Box::new(HalfClosedWatch::new(&self.io.conn, has_read_eof)));
        };

        // A client with pipelined requests is still waiting for their responses.
        let wants_keep_alive = self.client_keep_alive && (wait == Wait::ForNode || self.io.read.is_empty());
        let request = Watched { wants_keep_alive, unsafe_since: self.unsafe_since, wait };
        watch.poll_disconnect(&mut self.io.conn, &mut self.response, &request, cx)
    }
}

impl ClientExchange for Http1 {
    fn stats(&self) -> &ExchangeStats {
        &self.stats
    }

    fn request_done(&self) -> bool {
        self.state.lock().body.is_done()
    }

    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        let chunk = ready!(self.state.lock().poll_chunk(cx));
        if let Ok(BodyChunk::Data(data)) = &chunk {
            self.stats.count_read(data.len());
        }
        Poll::Ready(chunk)
    }

    fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.state.lock().poll_disconnect(cx, Wait::ForResponse { sent: self.bytes_sent() })
    }

    fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.state.lock().poll_disconnect(cx, Wait::ForNode)
    }

    fn send_head(&self, mut head: ResponseHeader, end: bool) -> Result<()> {
        self.stats.check_no_response()?;
        let state = &mut *self.state.lock();
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            state.response.queue_interim(&head);
            state.start_byte_stream();
        } else if head.status.is_informational() {
            state.response.queue_interim(&head);
            return Ok(());
        } else {
            // A body with more than `MAX_DRAIN` left would not be drained, so the client must not expect to reuse the
            // connection.
            state.keep_alive &= state.body.left() <= MAX_DRAIN;
            match state.response.queue_head(&mut head, &state.options, end, state.keep_alive) {
                Ok(keep_alive) => state.keep_alive = keep_alive,
                Err(error) => {
                    state.keep_alive = false;
                    return Err(error);
                }
            }
        }
        self.stats.set_response_head(head);
        Ok(())
    }

    fn queue(&self, data: Bytes, end: bool) -> Result<()> {
        self.stats.count_sent(data.len());
        let state = &mut *self.state.lock();
        let queued = state.response.queue_body(data, end);
        state.keep_alive &= queued.is_ok();
        queued
    }

    fn has_room(&self) -> bool {
        self.state.lock().response.has_room()
    }

    fn send_end(&self, trailers: Option<HeaderMap>) -> Result<()> {
        let state = &mut *self.state.lock();
        let queued = state.response.end(trailers.as_ref());
        state.keep_alive &= queued.is_ok();
        queued
    }

    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let State { io, response, keep_alive, .. } = &mut *self.state.lock();
        let flushed = ready!(response.poll_flush(&mut io.conn, cx));
        *keep_alive &= flushed.is_ok();
        Poll::Ready(flushed.map_err(|error| {
            // `Conn` enforces the write timeout.
            let timed_out = error.kind() == ErrorKind::TimedOut;
            let kind = if timed_out { ErrorType::WriteTimedout } else { ErrorType::WriteError };
            Error::because(kind, "writing response", error)
        }))
    }

    /// Makes the truncation visible. Closing is enough for a chunked or fixed-length body, but a close-delimited body
    /// needs a TCP reset, without TLS `close_notify` (RFC 8446, section 6.1).
    fn abort(&self, _: Reason) {
        let state = &mut *self.state.lock();
        state.keep_alive = false;
        if state.response.ends_with_connection() {
            state.io.conn.abort();
        }
    }

    fn is_multiplexed(&self) -> bool {
        false
    }

    fn keep_alive(&self) -> bool {
        self.state.lock().keep_alive
    }

    fn set_keep_alive(&self, keep_alive: bool) {
        let state = &mut *self.state.lock();
        state.keep_alive = keep_alive && state.client_keep_alive;
    }

    fn poll_close_write(&self, cx: &mut Context<'_>) -> Poll<()> {
        let state = &mut *self.state.lock();
        state.keep_alive = false;
        state.response.ended = true;
        // An error means that the client has already disconnected.
        state.io.conn.poll_close_write(cx).map(drop)
    }
}

#[cfg(test)]
mod tests {
    /// Each idle connection holds an `Http1`.
    #[test]
    fn connection_state_stays_small() {
        let size = size_of::<super::Http1>();
        assert!(size <= 1024, "{size} bytes");
    }
}
