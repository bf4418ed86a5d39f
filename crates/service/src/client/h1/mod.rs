//! An HTTP/1.1 connection to a service. It has no task of its own: the request that uses it drives both directions,
//! which avoids channels and waking another task.
//!
//! Start with [`H1Connection::exchange`]. It sends the request with `writer` and reads the response head with `parser`,
//! both on the buffered stream in `transport`.

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod differential;
mod parser;
mod transport;
mod writer;

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::uri::Authority;
use http::{Method, StatusCode, Version};
use http_body::Frame;
use piko_tunnel::io::BoxIo;
use piko_wire::framing::Framing;
use piko_wire::http1::body::{Chunk, Decoder};
use tokio::task::coop::poll_proceed;
use tokio::time::timeout;
use tracing::debug;

use super::body::Body;
use super::error::{AgentFailure, ExchangeError, NoResponse, UploadAborted, bad_response};
use super::head::{Coding, OnInformational, ResponseHead, auth_challenge, normalize_classified};
use super::pinned::PinGuard;
use super::request::ServiceRequest;
use parser::{HeadParser, ParsedHead};
use transport::Transport;
use writer::RequestWriter;

/// A connection that is idle or serving one request.
pub struct H1Connection {
    io: Transport,
    request: RequestWriter,
    response: Decoder,
    /// The service keeps the connection open after the current response.
    persistent: bool,
    /// The connection has been idle, so any input before the request is unsolicited.
    is_reused: bool,
    /// The connection must not be reused, for example because an upgrade was attempted, it is authenticated, or its
    /// framing is ambiguous.
    pub(crate) single_use: bool,
    /// The idle timeout that the service announced in `Keep-Alive`.
    pub(crate) keep_alive: Option<Duration>,
    /// The guard that pins the connection to one client, because it may be authenticated.
    pub(crate) pin_guard: Option<PinGuard<H1Connection>>,
}

impl H1Connection {
    pub(crate) fn new(io: BoxIo) -> Box<H1Connection> {
        Box::new(H1Connection {
            io: Transport::new(io),
            request: RequestWriter::default(),
            response: Decoder::Done,
            persistent: true,
            is_reused: false,
            single_use: false,
            keep_alive: None,
            pin_guard: None,
        })
    }

    /// Sends a request and waits for the response head, uploading the body meanwhile. `service` is the `Host` for a
    /// request that has none. After an error, the connection must be dropped.
    pub(crate) fn exchange(
        &mut self,
        (request, service): (&ServiceRequest, &Authority),
        body: Body,
        on_informational: OnInformational<'_>,
    ) -> impl Future<Output = Result<ResponseHead, ExchangeError>> {
        let mut unsent = Some(body);
        let mut parser = HeadParser::default();
        poll_fn(move |cx| {
            if let Some(body) = unsent.take() {
                // This check costs no system call on a socket that has been silent since the last response.
                if self.is_reused && self.io.poll_unexpected(cx).is_ready() {
                    return Poll::Ready(Err(ExchangeError::Unsent(body)));
                }
                self.single_use |= request.is_last;
                self.request = RequestWriter::new(request.http1(service), request, body);
            }
            if let Poll::Ready(Err(UploadAborted)) = self.poll_upload(cx) {
                return Poll::Ready(Err(ExchangeError::Failed(NoResponse::ClientGone)));
            }
            self.poll_head(cx, &mut parser, &request.method, on_informational)
        })
    }

    /// Polls for the final response head or a 101, passing other informational responses to `on_informational`.
    fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        parser: &mut HeadParser,
        method: &Method,
        on_informational: OnInformational<'_>,
    ) -> Poll<Result<ResponseHead, ExchangeError>> {
        // The loop yields when the connection's poll budget is spent.
        loop {
            if !self.io.read.is_empty()
                && let Some(head) = parser.take(&mut self.io.read)?
            {
                let status = head.parts.status;
                if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                    return Poll::Ready(Ok(self.begin_response(head, method)?));
                }
                on_informational(status, head.parts.headers);
                continue;
            }

            let read = ready!(self.io.poll_fill(cx, u64::MAX));
            if matches!(read, Ok(0) | Err(_)) {
                debug!(error = read.err().map(tracing::field::display), "service closed the connection");
                // Line breaks may be left over from the previous response.
                let has_begun = self.io.read.iter().any(|byte| !b"\r\n".contains(byte));
                let error = if has_begun { AgentFailure::Closed.into() } else { ExchangeError::ClosedEarly };
                return Poll::Ready(Err(error));
            }
        }
    }

    /// Determines how the body ends (RFC 9112, section 6.3), and normalizes the head.
    fn begin_response(&mut self, head: ParsedHead, method: &Method) -> Result<ResponseHead, AgentFailure> {
        let ParsedHead { mut parts, kinds, coding, persistent, idle_timeout } = head;
        self.persistent = persistent;
        self.keep_alive = idle_timeout;
        let challenge = auth_challenge(&parts);
        if parts.status == StatusCode::SWITCHING_PROTOCOLS {
            self.single_use = true;
            return Ok(ResponseHead { parts, challenge });
        }

        let length = normalize_classified(&mut parts, kinds, coding)?;
        let is_ambiguous = coding == Coding::Identity || (coding == Coding::Chunked && length.is_some());
        self.single_use |= is_ambiguous;
        let bodyless = method == Method::HEAD
            || matches!(parts.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        self.response = match (coding, length) {
            _ if bodyless => Decoder::Done,
            // HTTP/1.0 has no transfer codings (RFC 9112, section 6.1).
            _ if coding != Coding::Absent && parts.version == Version::HTTP_10 => {
                return Err(bad_response("an HTTP/1.0 response has Transfer-Encoding"));
            }
            (Coding::Chunked, _) => Decoder::chunked_response(),
            (_, Some(length)) => Decoder::new(Framing::Length(length)),
            (_, None) => {
                self.persistent = false;
                Decoder::Raw
            }
        };
        Ok(ResponseHead { parts, challenge })
    }

    /// Drives the upload, and is ready once the request is sent.
    pub(crate) fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), UploadAborted>> {
        self.request.poll(cx, &mut self.io)
    }

    pub(crate) fn is_request_sent(&self) -> bool {
        self.request.is_done()
    }

    /// Polls for the next part of the response body.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        // One read can hold thousands of chunks, and the tunnel must get a turn to send them.
        let budget = ready!(poll_proceed(cx));
        loop {
            let chunk = self.response.take(&mut self.io.read);
            let frame = match chunk.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
                Some(Chunk::Data(data)) => Frame::data(data),
                Some(Chunk::Trailers(mut trailers)) => {
                    // HTTP/2 would reset the stream over a connection-specific field.
                    piko_wire::headers::strip_trailers(&mut trailers);
                    Frame::trailers(trailers)
                }
                Some(Chunk::End) => return Poll::Ready(None),
                None => {
                    ready!(self.poll_more_body(cx))?;
                    continue;
                }
            };
            budget.made_progress();
            return Poll::Ready(Some(Ok(frame)));
        }
    }

    /// Reads more of the response body. EOF ends a body without framing, and truncates any other.
    fn poll_more_body(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let limit = match self.response {
            // One byte more than the body reveals whether anything follows it.
            Decoder::Length(left) => left.saturating_add(1),
            _ => u64::MAX,
        };
        let read = ready!(self.io.poll_fill(cx, limit))?;
        if read == 0 {
            if !matches!(self.response, Decoder::Raw) {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.response = Decoder::Done;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns whether the whole response has been read.
    pub(crate) fn is_end_stream(&self) -> bool {
        self.response.is_done()
    }

    /// Sends the rest of the request after its response. Returns false if either peer gives up first.
    pub(crate) async fn finish(&mut self) -> bool {
        poll_fn(|cx| match self.poll_upload(cx) {
            Poll::Ready(sent) => Poll::Ready(sent.is_ok()),
            // Stray bytes prevent reuse, but the service may still be reading.
            Poll::Pending if self.io.poll_unexpected(cx).is_ready() && self.io.read.is_empty() => {
                Poll::Ready(false)
            }
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// Waits up to `time` for the service to close this idle connection.
    pub(crate) async fn wait_for_close(&mut self, time: Duration) {
        // If the service has closed it, the next exchange finds that again and returns its request unsent.
        let _ = timeout(time, poll_fn(|cx| self.io.poll_unexpected(cx))).await;
    }

    /// Prepares the connection for another request. Returns false if it cannot take one.
    pub(crate) fn make_idle(&mut self) -> bool {
        self.is_reused = true;
        let is_complete = self.request.is_done() && self.response.is_done();
        if !self.persistent || self.single_use || !is_complete {
            return false;
        }
        self.io.reset()
    }

    /// Returns the underlying stream after a 101, once the request is sent.
    pub(crate) async fn upgraded(mut self: Box<Self>) -> Result<BoxIo, UploadAborted> {
        poll_fn(|cx| self.poll_upload(cx)).await?;
        Ok(self.io.into_upgraded())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
