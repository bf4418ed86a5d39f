//! The requests of one HTTP/1 connection, one after the other: each one's body, and its answer on its way.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::Reason;
use http::{HeaderMap, StatusCode, Version, header};
use parking_lot::Mutex;
use piko_net::Conn;
use piko_tunnel::limits::BYTE_STREAM_TIMEOUT_FACTOR;
use piko_wire::headers;
use pingora_error::{Error, ErrorType, OrErr as _, Result};
use pingora_http::{RequestHeader, ResponseHeader};
use tokio::io::AsyncWriteExt as _;

use super::body::Body;
use super::half_close::{HalfClosedWatch, gone};
use super::head::{Reader, RefusedHead};
use super::read_buffer::{FIRST, Wire};
use super::response::{Answer, AnswerForm};
use crate::downstream::exchange::{BodyChunk, Exchange, ExchangeStats};
use piko_wire::framing::Framing;

/// What is read of requests that come before their turn, bytes. Beyond it they wait in the socket.
const MAX_AHEAD: usize = 64 << 10;

/// A connection, with the request that is being served on it.
pub(crate) struct Http1 {
    state: Mutex<State>,
    stats: ExchangeStats,
}

struct State {
    wire: Wire,
    reader: Reader,
    body: Body,
    asked: AnswerForm,
    answer: Answer,
    /// The client wants the connection kept after this request.
    client_keeps: bool,
    /// This node wants it kept, too, so far.
    keep: bool,
    /// Watches a client that has ended its side while its answer is awaited, or whose end cannot be read yet. Boxed: few
    /// need it.
    half_closed: Option<Box<HalfClosedWatch>>,
}

impl Http1 {
    pub(crate) fn new(conn: Conn) -> Http1 {
        let state = State {
            wire: Wire::new(conn),
            reader: Reader::default(),
            body: Body::Done,
            asked: AnswerForm::default(),
            answer: Answer::default(),
            client_keeps: true,
            keep: true,
            half_closed: None,
        };
        Http1 { state: Mutex::new(state), stats: ExchangeStats::default() }
    }

    /// The next request's head. Returns `None` if the client has gone, or has had its time. `most`: bytes its fields
    /// may have.
    pub(crate) async fn next(&mut self, most: usize) -> Option<Result<RequestHeader, Box<RefusedHead>>> {
        let State { wire, reader, .. } = self.state.get_mut();
        // Each turn reads bytes, of which a head has so many.
        poll_fn(|cx| {
            loop {
                match reader.take(&mut wire.read, most) {
                    Ok(Some(head)) => return Poll::Ready(Some(Ok(head))),
                    Ok(None) => {}
                    Err(refused) => return Poll::Ready(Some(Err(refused))),
                }
                let wanted = wire.read.len() as u64;
                match ready!(wire.poll_fill(cx, wanted)) {
                    Ok(0) | Err(_) => return Poll::Ready(None),
                    Ok(_) => {}
                }
            }
        })
        .await
    }

    /// Begins a request. `framing`: of its body; `None` where that is not known, so that nothing can follow it.
    pub(crate) fn begin(&mut self, head: &RequestHeader, framing: Option<Framing>) {
        let state = self.state.get_mut();
        state.client_keeps = framing.is_some() && keeps(head);
        state.keep = state.client_keeps;
        state.body = Body::new(framing.unwrap_or_default());
        state.asked = AnswerForm::of(head);
    }

    /// Ends a request. True if the connection can have another: it is wanted, and where this one and its answer
    /// ended is beyond doubt.
    pub(crate) fn finish(&mut self) -> bool {
        self.stats = ExchangeStats::default();
        let state = self.state.get_mut();
        let answer = std::mem::take(&mut state.answer);
        state.half_closed = None;
        if state.wire.read.is_empty() {
            // An idle connection holds no buffer.
            state.wire.read = BytesMut::new();
        }
        state.keep && state.body.is_done() && answer.ended && answer.is_flushed()
    }

    /// Something of the next request is here.
    pub(crate) fn has_begun(&mut self) -> bool {
        !self.state.get_mut().wire.read.is_empty()
    }

    /// Closes the connection in stages, so that the client can read what it was sent (RFC 9112, section 9.6).
    pub(crate) async fn close(self) {
        let mut conn = self.state.into_inner().wire.conn;
        if conn.wants_linger() {
            // It keeps a time of its own. A client that is gone needs no end.
            let _ = conn.shutdown().await;
        }
    }
}

/// Does the client want the connection kept (RFC 9112, section 9.3)?
fn keeps(head: &RequestHeader) -> bool {
    let says =
        |token| head.headers.get_all(header::CONNECTION).iter().any(|value| headers::has_token(value, token));
    if head.version == Version::HTTP_11 { !says("close") } else { says("keep-alive") && !says("close") }
}

impl State {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        // Each turn reads bytes.
        loop {
            match self.body.take(&mut self.wire.read) {
                Ok(Some(piece)) => return Poll::Ready(Ok(piece)),
                Ok(None) => {}
                Err(failure) => {
                    self.keep = false;
                    return Poll::Ready(Err(failure.into_error()));
                }
            }
            let wanted = self.body.left();
            if ready!(self.wire.poll_fill(cx, wanted))
                .or_err(ErrorType::ReadError, "reading a client's body")?
                > 0
            {
                continue;
            }
            self.keep = false;
            if matches!(self.body, Body::Raw) {
                self.body = Body::Done;
                return Poll::Ready(Ok(BodyChunk::End));
            }
            return Poll::Ready(Error::e_explain(ErrorType::ConnectionClosed, "a client's body broke off"));
        }
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>, sent: usize) -> Poll<Box<Error>> {
        // Each turn reads bytes, of which there are so many, or ends.
        while self.half_closed.is_none() {
            if self.wire.read.len() >= MAX_AHEAD {
                self.half_closed = Some(Box::new(HalfClosedWatch::behind_bytes(sent)));
                break;
            }
            match ready!(self.wire.poll_fill(cx, FIRST as u64)) {
                Ok(0) => {
                    // One that has sent more requests ahead waits for all of their answers.
                    let keeps = self.client_keeps && self.wire.read.is_empty();
                    self.half_closed = Some(Box::new(HalfClosedWatch::new(keeps, sent)));
                }
                Ok(_) => {}
                Err(error) => return Poll::Ready(gone(&error)),
            }
        }
        let State { wire, half_closed: Some(half_closed), .. } = self else { return Poll::Pending };
        half_closed.poll_gone(&wire.conn, cx, sent)
    }
}

impl Exchange for Http1 {
    fn stats(&self) -> &ExchangeStats {
        &self.stats
    }

    fn request_done(&self) -> bool {
        self.state.lock().body.is_done()
    }

    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        let piece = ready!(self.state.lock().poll_piece(cx));
        if let Ok(BodyChunk::Data(data)) = &piece {
            self.stats.count_read(data.len());
        }
        Poll::Ready(piece)
    }

    fn poll_gone(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.state.lock().poll_gone(cx, self.bytes_sent())
    }

    fn send_head(&self, mut head: ResponseHeader, end: bool) -> Result<()> {
        self.stats.check_no_response()?;
        let state = &mut *self.state.lock();
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            state.answer.interim(&head);
            state.body = Body::Raw;
            state.keep = false;
            state.wire.conn.extend_timeout(BYTE_STREAM_TIMEOUT_FACTOR);
            state.wire.conn.leave_unframed();
        } else if head.status.is_informational() {
            state.answer.interim(&head);
            return Ok(());
        } else {
            let begun = state.answer.begin(&mut head, &state.asked, end, state.keep);
            state.keep = *begun.as_ref().unwrap_or(&false);
            begun?;
        }
        self.stats.set_response_head(head);
        Ok(())
    }

    fn queue(&self, data: Bytes, end: bool) -> Result<()> {
        self.stats.count_sent(data.len());
        let state = &mut *self.state.lock();
        state.answer.piece(data, end).inspect_err(|_| state.keep = false)
    }

    fn has_room(&self) -> bool {
        self.state.lock().answer.has_room()
    }

    fn send_end(&self, trailers: Option<HeaderMap>) -> Result<()> {
        let state = &mut *self.state.lock();
        state.answer.end(trailers.as_ref()).inspect_err(|_| state.keep = false)
    }

    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let State { wire, answer, keep, .. } = &mut *self.state.lock();
        let flushed = ready!(answer.poll_flush(&mut wire.conn, cx));
        *keep &= flushed.is_ok();
        Poll::Ready(flushed.map_err(|error| {
            // The connection itself keeps the time of a client that does not read.
            let late = error.kind() == ErrorKind::TimedOut;
            let kind = if late { ErrorType::WriteTimedout } else { ErrorType::WriteError };
            Error::because(kind, "writing an answer", error)
        }))
    }

    /// A body that has a length or chunks shows that it is not whole when the connection ends. One that ends with the
    /// connection can only be seen to break off if that is reset, without the end that TLS has (RFC 8446, section 6.1).
    fn abandon(&self, _: Reason) {
        let state = &mut *self.state.lock();
        state.keep = false;
        if state.answer.ends_with_connection() {
            state.wire.conn.abort();
        }
    }

    fn is_multiplexed(&self) -> bool {
        false
    }

    fn keep(&self, keep: bool) {
        let state = &mut *self.state.lock();
        state.keep = keep && state.client_keeps;
    }

    fn poll_close_write(&self, cx: &mut Context<'_>) -> Poll<()> {
        let state = &mut *self.state.lock();
        (state.keep, state.answer.ended) = (false, true);
        // A client that is gone needs no end.
        state.wire.conn.poll_close_write(cx).map(drop)
    }
}

#[cfg(test)]
mod tests {
    /// Each idle connection holds one.
    #[test]
    fn it_stays_small() {
        let size = size_of::<super::Http1>();
        assert!(size <= 1024, "{size} bytes");
    }
}
