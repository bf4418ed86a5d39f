//! One request and its response on a client connection, independent of the HTTP version.
//!
//! Upload and download never wait for each other, so every method takes `&self` and locks for a single poll.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::Reason;
use http::HeaderMap;
use piko_plugin_host::TlsInfo;
use pingora_error::{Error, ErrorType, Result};
use pingora_http::{RequestHeader, ResponseHeader};

use super::share::ConnectionShare;

/// The largest unread body of an HTTP/1 request, in bytes, that is discarded after the response.
pub(super) const MAX_DRAIN: u64 = 16 << 20;

/// A chunk of a request body.
#[derive(Debug)]
pub(crate) enum BodyChunk {
    Data(Bytes),
    /// Trailers, which also end the body.
    Trailers(HeaderMap),
    End,
}

/// The progress of an exchange, which feeds the access log and metrics, and prevents a second response.
#[derive(Default)]
pub(crate) struct ExchangeStats {
    response_head: OnceLock<ResponseHeader>,
    read: AtomicUsize,
    has_read_trailers: AtomicBool,
    sent: AtomicUsize,
}

impl ExchangeStats {
    /// Records request body bytes read.
    pub(crate) fn count_read(&self, bytes: usize) {
        self.read.fetch_add(bytes, Relaxed);
    }

    /// Records that the request's trailers have been read.
    pub(crate) fn note_trailers(&self) {
        self.has_read_trailers.store(true, Relaxed);
    }

    /// Records response body bytes queued for sending.
    pub(crate) fn count_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes, Relaxed);
    }

    /// Fails if the final response head has already been sent.
    pub(crate) fn check_no_response(&self) -> Result<()> {
        match self.response_head.get() {
            None => Ok(()),
            Some(_) => Error::e_explain(ErrorType::InternalError, "response already started"),
        }
    }

    /// Records the final response head.
    pub(crate) fn set_response_head(&self, head: ResponseHeader) {
        // Callers run `check_no_response` first, so this cannot fail.
        let _ = self.response_head.set(head);
    }
}

/// One request and its response. Pingora's session shares it with the forwarding code that copies the bodies.
pub(crate) trait ClientExchange: Send + Sync + 'static {
    fn stats(&self) -> &ExchangeStats;

    /// Returns the final response head, once it has been sent.
    fn response_head(&self) -> Option<&ResponseHeader> {
        self.stats().response_head.get()
    }

    /// Returns the number of request body bytes that have been read.
    fn bytes_read(&self) -> usize {
        self.stats().read.load(Relaxed)
    }

    /// Returns a number that grows whenever a part of the request is read that cannot be read again: data or trailers.
    fn read_position(&self) -> usize {
        self.bytes_read() + usize::from(self.stats().has_read_trailers.load(Relaxed))
    }

    /// Returns the number of response body bytes that have been queued for sending.
    fn bytes_sent(&self) -> usize {
        self.stats().sent.load(Relaxed)
    }

    /// Returns whether the request has been read completely.
    fn request_done(&self) -> bool;

    /// Reads the next request body chunk. Keeps returning [`BodyChunk::End`] after the end.
    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>>;

    /// Polls for the client's disconnect. It may read ahead, so no read may be pending.
    fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<Box<Error>>;

    /// Polls for a disconnect like [`ClientExchange::poll_disconnect`], but never times out a half-closed client. It is
    /// used while the node itself holds a request up.
    fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.poll_disconnect(cx)
    }

    /// Copies the bytes from `offset` on that a TCP client has sent before the response. Reads still return them. Fails
    /// once the client has disconnected. An HTTP client has none, since it must wait for the 101.
    fn poll_peek(&self, cx: &mut Context<'_>, _offset: usize) -> Poll<Result<Bytes>> {
        self.poll_disconnect(cx).map(Err)
    }

    /// Queues a final or informational (RFC 9110, section 15.2) response head. `end` means that no body follows.
    fn send_head(&self, head: ResponseHeader, end: bool) -> Result<()>;

    /// Queues a response body chunk. Call [`ClientExchange::poll_flush`] before the next one, unless
    /// [`ClientExchange::has_room`].
    fn queue(&self, data: Bytes, end: bool) -> Result<()>;

    /// Returns whether another chunk can be batched into the pending write.
    fn has_room(&self) -> bool;

    /// Ends the response, with trailers if the client supports them.
    fn send_end(&self, trailers: Option<HeaderMap>) -> Result<()>;

    /// Writes the queued data, subject to backpressure from the client.
    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<Result<()>>;

    /// Aborts the response so that the client cannot mistake it for complete. `reason` is the HTTP/2 reset code.
    fn abort(&self, reason: Reason);

    /// Returns whether requests share the connection concurrently, so that an unread body does not block the others.
    fn is_multiplexed(&self) -> bool;

    /// Returns whether an HTTP/1 connection will be reused once both messages are complete.
    fn keep_alive(&self) -> bool {
        false
    }

    /// Allows or forbids connection reuse. The client can still decline it.
    fn set_keep_alive(&self, keep_alive: bool);

    /// Half-closes the connection: the client sees EOF and can still send.
    fn poll_close_write(&self, cx: &mut Context<'_>) -> Poll<()>;
}

/// The request extension that [`super::session::new`] attaches to a head.
#[derive(Clone)]
pub(super) struct Attached {
    pub(super) exchange: Arc<dyn ClientExchange>,
    pub(super) tls: Option<Arc<TlsInfo>>,
    pub(super) proxy: Option<IpAddr>,
    pub(super) share: Option<Arc<ConnectionShare>>,
}

/// Returns the exchange of a request.
pub(crate) fn of(head: &RequestHeader) -> Option<Arc<dyn ClientExchange>> {
    Some(head.extensions.get::<Attached>()?.exchange.clone())
}

/// Returns the share of a request's connection, if that is to the proxy port.
pub(crate) fn share_of(head: &RequestHeader) -> Option<&ConnectionShare> {
    head.extensions.get::<Attached>()?.share.as_deref()
}

/// Returns the peer that sent a PROXY protocol header on a request's connection.
pub(crate) fn proxy_of(head: &RequestHeader) -> Option<IpAddr> {
    head.extensions.get::<Attached>()?.proxy
}

/// Returns the TLS handshake of a request's connection.
pub(crate) fn tls_of(head: &RequestHeader) -> Option<&Arc<TlsInfo>> {
    head.extensions.get::<Attached>()?.tls.as_ref()
}
