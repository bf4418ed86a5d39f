//! The exchange for one HTTP/2 client stream.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Response, StatusCode, Version, header};
use parking_lot::Mutex;
use piko_tunnel::flow::recv_buffer::RecvBuffer;
use piko_wire::failure::AgentFailure;
use piko_wire::{headers, ntlm};
use pingora_error::{Error, ErrorType, OrErr as _, Result};
use pingora_http::ResponseHeader;

use crate::downstream::exchange::{BodyChunk, ClientExchange, ExchangeStats};

/// A request and its response on one stream.
pub(crate) struct Http2 {
    streams: Mutex<Streams>,
    stats: ExchangeStats,
}

struct Streams {
    request: RecvBuffer,
    /// All data has been read. Trailers may follow.
    data_done: bool,
    /// The trailers, or their absence, have been read too.
    request_done: bool,
    respond: SendResponse<Bytes>,
    /// The stream for the response body, once the final head has been sent.
    response: Option<SendStream<Bytes>>,
    /// The queued chunk, waiting for flow control window.
    pending: Bytes,
    /// The response ends after the queued chunk.
    end_queued: bool,
    /// The response has been ended or reset.
    ended: bool,
    /// This node reset the stream with `HTTP_1_1_REQUIRED`.
    http1_required: bool,
}

impl Http2 {
    pub(crate) fn new(request: RecvStream, respond: SendResponse<Bytes>) -> Http2 {
        let streams = Streams {
            request: RecvBuffer::new(request, 0),
            data_done: false,
            request_done: false,
            respond,
            response: None,
            pending: Bytes::new(),
            end_queued: false,
            ended: false,
            http1_required: false,
        };
        Http2 { streams: Mutex::new(streams), stats: ExchangeStats::default() }
    }

    /// Coalesces the buffered request body frames. Returns true if more may arrive.
    pub(crate) fn coalesce(&self) -> bool {
        let streams = &mut *self.streams.lock();
        streams.request.gather();
        !streams.data_done
    }
}

/// Returns whether the service offers only connection-based authentication. Browsers retry over HTTP/1.1 on
/// `HTTP_1_1_REQUIRED` (RFC 9113, section 7), whereas they would display an error response. Like IIS, the node resets
/// the very first request, because Chromium cannot switch versions in the middle of a login.
fn needs_http1(head: &ResponseHeader) -> bool {
    let refused = AgentFailure::ConnectionAuth.row().code;
    if head.headers.get(headers::ERROR).is_some_and(|code| code == refused) {
        return true;
    }
    head.status == StatusCode::UNAUTHORIZED && ntlm::offers_only_ntlm(&head.headers)
}

/// Attributes a send error to the client: h2 refuses to send on a stream that the client has just reset.
fn client_reset(context: &'static str, error: h2::Error) -> Box<Error> {
    Error::because(ErrorType::WriteError, context, error).into_down()
}

impl ClientExchange for Http2 {
    fn stats(&self) -> &ExchangeStats {
        &self.stats
    }

    fn request_done(&self) -> bool {
        let streams = self.streams.lock();
        streams.request_done || streams.request.is_end_stream()
    }

    /// Releases window only as chunks are consumed, so a slow reader applies backpressure to the client.
    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        let streams = &mut *self.streams.lock();
        if !streams.data_done {
            match ready!(streams.request.poll_data(cx)) {
                Some(data) => {
                    let data = data.or_err(ErrorType::ReadError, "reading request body")?;
                    streams.request.release(data.len());
                    self.stats.count_read(data.len());
                    return Poll::Ready(Ok(BodyChunk::Data(data)));
                }
                None => streams.data_done = true,
            }
        }
        if streams.request_done {
            return Poll::Ready(Ok(BodyChunk::End));
        }

        let trailers = ready!(streams.request.poll_trailers(cx));
        streams.request_done = true;
        let trailers = trailers.or_err(ErrorType::ReadError, "reading request trailers")?;
        Poll::Ready(Ok(trailers.map_or(BodyChunk::End, BodyChunk::Trailers)))
    }

    /// Polls until the client has reset the stream or closed the connection.
    fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        let streams = &mut *self.streams.lock();
        if streams.http1_required {
            // Keep reading the upstream response, so that the access log and metrics record it.
            return Poll::Pending;
        }
        let reset = match &mut streams.response {
            Some(response) => ready!(response.poll_reset(cx)),
            None => ready!(streams.respond.poll_reset(cx)),
        };
        let reason = reset.map_or_else(|error| error.to_string(), |reason| reason.to_string());
        Poll::Ready(Error::explain(ErrorType::ConnectionClosed, format!("client disconnected: {reason}")))
    }

    fn send_head(&self, mut head: ResponseHeader, end: bool) -> Result<()> {
        let streams = &mut *self.streams.lock();
        self.stats.check_no_response()?;
        for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE] {
            head.remove_header(&name);
        }
        for name in headers::CONNECTION_ONLY {
            head.remove_header(name);
        }

        if needs_http1(&head) {
            streams.respond.send_reset(Reason::HTTP_1_1_REQUIRED);
            streams.ended = true;
            streams.http1_required = true;
            self.stats.set_response_head(head);
            return Ok(());
        }

        let mut parts = head.as_owned_parts();
        parts.version = Version::HTTP_2;
        headers::keep_unindexed(&mut parts.headers);
        let response = Response::from_parts(parts, ());
        if head.status.is_informational() {
            let sent = streams.respond.send_informational(response);
            return sent.map_err(|error| client_reset("sending informational response", error));
        }
        let response = streams.respond.send_response(response, end);
        streams.response = Some(response.map_err(|error| client_reset("sending response head", error))?);
        streams.ended = end;
        self.stats.set_response_head(head);
        Ok(())
    }

    fn queue(&self, data: Bytes, end: bool) -> Result<()> {
        let streams = &mut *self.streams.lock();
        debug_assert!(streams.pending.is_empty(), "previous chunk not flushed");
        streams.pending = data;
        streams.end_queued = end;
        Ok(())
    }

    /// Never batches chunks: each is its own frame, and the connection batches the writes.
    fn has_room(&self) -> bool {
        false
    }

    /// Passes the queued chunk to h2 as the client's window allows.
    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let streams = &mut *self.streams.lock();
        let response = match &mut streams.response {
            Some(response) if !streams.ended => response,
            _ => {
                streams.pending.clear();
                return Poll::Ready(Ok(()));
            }
        };

        while !streams.pending.is_empty() {
            response.reserve_capacity(streams.pending.len());
            let granted = match ready!(response.poll_capacity(cx)) {
                Some(granted) => granted.or_err(ErrorType::WriteError, "sending response body")?,
                None => {
                    return Poll::Ready(Error::e_explain(ErrorType::WriteError, "stream closed by client"));
                }
            };
            let chunk = streams.pending.split_to(granted.min(streams.pending.len()));
            if chunk.is_empty() {
                continue;
            }
            self.stats.count_sent(chunk.len());
            let last = streams.end_queued && streams.pending.is_empty();
            response.send_data(chunk, last).or_err(ErrorType::WriteError, "sending response body")?;
            streams.ended = last;
        }

        if streams.end_queued && !streams.ended {
            streams.ended = true;
            let sent = response.send_data(Bytes::new(), true);
            return Poll::Ready(sent.or_err(ErrorType::WriteError, "ending response"));
        }
        Poll::Ready(Ok(()))
    }

    fn send_end(&self, trailers: Option<HeaderMap>) -> Result<()> {
        let streams = &mut *self.streams.lock();
        if streams.ended {
            return Ok(());
        }
        let Some(response) = &mut streams.response else { return Ok(()) };
        streams.ended = true;
        let sent = match trailers {
            Some(trailers) => response.send_trailers(trailers),
            None => response.send_data(Bytes::new(), true),
        };
        sent.map_err(|error| client_reset("ending response", error))
    }

    fn abort(&self, reason: Reason) {
        let streams = &mut *self.streams.lock();
        if !streams.ended {
            streams.ended = true;
            streams.respond.send_reset(reason);
        }
    }

    fn is_multiplexed(&self) -> bool {
        true
    }

    // Reuse of an HTTP/2 connection does not depend on any one stream.
    fn set_keep_alive(&self, _: bool) {}

    // Only upgrades half-close, and HTTP/2 streams are never upgraded.
    fn poll_close_write(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::poll_fn;

    use http::{Request, StatusCode};

    use super::*;
    use piko_policy::Failure;

    /// The race must not be logged and counted as an internal error with status 0.
    #[tokio::test]
    async fn reset_before_response_head_counts_as_client_close() {
        let (server_io, client_io) = tokio::io::duplex(1 << 16);
        let client = tokio::spawn(async move {
            let (mut client, connection) = h2::client::handshake(client_io).await.unwrap();
            let (response, _) =
                client.send_request(Request::get("http://x/").body(()).unwrap(), true).unwrap();
            drop(response);
            let _ = connection.await;
        });
        let mut connection = h2::server::handshake(server_io).await.unwrap();
        let (request, mut respond) = connection.accept().await.unwrap().unwrap();
        tokio::select! {
            reset = poll_fn(|cx| respond.poll_reset(cx)) => drop(reset.unwrap()),
            _ = connection.accept() => panic!("connection closed before the reset"),
        }
        let exchange = Http2::new(request.into_body(), respond);
        let head = ResponseHeader::build_no_case(StatusCode::OK, None).unwrap();
        let refused = exchange.send_head(head, true).unwrap_err();
        assert_eq!(Failure::of(&refused), Failure::ClientClosed);
        client.abort();
    }
}
