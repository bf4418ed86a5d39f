//! An HTTP/1.1 connection to a service. It has no task of its own: the request that uses it drives it, which avoids
//! waking another task.

use std::future::{Future as _, poll_fn};
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http1::{Builder, Connection, Parts, SendRequest};
use hyper_util::rt::TokioIo;
use piko_tunnel::io::{BoxIo, rewind};
use tokio::time::timeout;
use tracing::debug;

use super::body::Body;
use super::error::{Failure, NoResponse, is_http2, is_tls};
use super::pinned::PinGuard;
use crate::io::abort::AbortOnDrop;
use crate::io::deferred_write_error::{DeferredWriteError, WriteFailed};
use crate::io::quickack::{AckState, QuickAck};
use crate::io::rewind::Rewind;
use crate::limits::{MAX_BUFFER, MAX_HEADERS};

/// A connection that is idle or serving one request.
pub(crate) struct H1Connection {
    sender: SendRequest<Body>,
    connection: Connection<TokioIo<DeferredWriteError<QuickAck>>, Body>,
    /// The connection has ended and must not be polled again.
    closed: bool,
    /// Set once a write has failed.
    write_failed: WriteFailed,
    ack: AckState,
    /// Must not be reused: an upgrade was attempted, it is authenticated, or its framing is ambiguous.
    pub(crate) single_use: bool,
    /// Accepts up to [`MAX_HEADERS`] response headers instead of hyper's default.
    pub(crate) many_headers: bool,
    /// The idle timeout that the service announced in `Keep-Alive`.
    pub(crate) keep_alive: Option<Duration>,
    /// Pins the connection to one client, because it may be authenticated.
    pub(crate) pin_guard: Option<PinGuard<H1Connection>>,
}

/// The reason an exchange produced no response.
pub(crate) enum ExchangeError {
    /// The connection closed before any of the request was written.
    Unsent(Box<Request<Body>>),
    /// The connection closed before the first response byte. The service may have processed the request.
    ClosedEarly,
    /// The service did not process the request. Carries the complete body for a retry.
    Refused(Body),
    /// The service did not process the request and requires HTTP/1.1. Carries the body if it can be replayed.
    Http1Required(Option<Body>),
    Failed(NoResponse),
}

impl From<ExchangeError> for NoResponse {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Failed(no_answer) => no_answer,
            ExchangeError::Unsent(_) | ExchangeError::ClosedEarly | ExchangeError::Refused(_) => {
                Failure::Closed.into()
            }
            ExchangeError::Http1Required(_) => Failure::BadResponse.into(),
        }
    }
}

impl H1Connection {
    /// Starts HTTP/1.1 on a new connection. `many_headers`: the service is known to need [`MAX_HEADERS`].
    pub(crate) async fn open(io: BoxIo, many_headers: bool) -> Result<Box<H1Connection>, Failure> {
        let mut builder = Builder::new();
        if many_headers {
            builder.max_headers(MAX_HEADERS);
        }
        // Skip invalid header lines, as NGINX does, and accept obsolete line folding (RFC 9112, section 5.2).
        builder.max_buf_size(MAX_BUFFER).ignore_invalid_headers_in_responses(true);
        builder.allow_obsolete_multiline_headers_in_responses(true);
        // Without deferral, a write error would close the connection and discard a response that has already arrived.
        let io = QuickAck::new(io);
        let ack = io.ack();
        let io = DeferredWriteError::new(io);
        let write_failed = io.write_failed();
        let (sender, connection) = builder.handshake(TokioIo::new(io)).await.map_err(|_| Failure::Closed)?;
        let (closed, single_use, keep_alive, pin_guard) = (false, false, None, None);
        Ok(Box::new(H1Connection {
            sender,
            connection,
            closed,
            write_failed,
            ack,
            single_use,
            many_headers,
            keep_alive,
            pin_guard,
        }))
    }

    /// Sends a request and waits for the response head. Returns the connection along with it.
    pub(crate) async fn exchange(
        mut self: Box<Self>,
        request: Request<Body>,
    ) -> Result<(Response<Incoming>, Box<H1Connection>), ExchangeError> {
        let method = request.method().clone();
        let mut response = pin!(self.sender.try_send_request(request));
        let result = poll_fn(|cx| {
            // A connection error surfaces through the response future.
            self.drive(cx);
            let mut polled = response.as_mut().poll(cx);
            // Poll the response first: acknowledging a complete one would waste a system call and a packet.
            if polled.is_pending() && self.ack.is_pending() {
                self.flush_ack(cx);
                polled = response.as_mut().poll(cx);
            }
            match polled {
                Poll::Pending if self.closed => Poll::Ready(None),
                polled => polled.map(Some),
            }
        })
        .await;
        match result {
            Some(Ok(response)) => {
                self.keep_alive = keep_alive(response.headers());
                Ok((response, self))
            }
            Some(Err(e)) if e.error().is_parse_too_large() && !self.many_headers => {
                Box::pin(self.reparse(method)).await
            }
            Some(Err(e)) => Err(classify(&self.connection.into_parts().read_buf, e)),
            // The connection closed while idle and never took the request. Dropping the connection returns it.
            None => {
                drop(self);
                let unsent = response.await.err().and_then(|mut failed| failed.take_message());
                Err(unsent
                    .map_or(ExchangeError::ClosedEarly, |request| ExchangeError::Unsent(Box::new(request))))
            }
        }
    }

    /// Parses a response again from its start, after it exceeded hyper's default header limit.
    async fn reparse(
        self: Box<Self>,
        method: Method,
    ) -> Result<(Response<Incoming>, Box<H1Connection>), ExchangeError> {
        let Parts { io, read_buf, .. } = self.connection.into_parts();
        let response = Rewind::new(read_buf, io.into_inner().into_inner().into_inner());
        let failed = |failure: Failure| ExchangeError::Failed(failure.into());
        let mut conn = H1Connection::open(Box::new(response), true).await.map_err(failed)?;
        conn.single_use = true;
        let mut request = Request::new(Body::default());
        *request.method_mut() = method;
        // Never return the placeholder request in an error: the caller would send it.
        let result = conn.exchange(request).await.map_err(|error| ExchangeError::Failed(error.into()))?;
        if result.0.status() == StatusCode::SWITCHING_PROTOCOLS {
            // The rewound connection discards writes, so it cannot carry an upgrade.
            return Err(failed(Failure::ResponseHeaders));
        }
        Ok(result)
    }

    /// Drives I/O in both directions. Returns false once the connection has closed.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.closed {
            self.closed = self.connection.poll_without_shutdown(cx).is_ready();
        }
        !self.closed
    }

    /// Sends a pending ACK, so that the service releases the rest of its response. Returns false once the connection
    /// has closed.
    pub(crate) fn flush_ack(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.ack.is_pending() {
            return true;
        }
        self.ack.set_waiting(true);
        let is_open = self.drive(cx);
        self.ack.set_waiting(false);
        is_open
    }

    /// Waits until both the request and the response are complete; the response may finish first. Returns false if the
    /// connection closes instead.
    pub(crate) async fn finish(&mut self) -> bool {
        poll_fn(|cx| {
            if self.closed {
                return Poll::Ready(false);
            }
            if !self.sender.is_ready() && !self.drive(cx) {
                return Poll::Ready(false);
            }
            if self.sender.is_ready() { Poll::Ready(true) } else { Poll::Pending }
        })
        .await
    }

    /// Waits up to `time` for the service to close this idle connection.
    pub(crate) async fn wait_for_close(&mut self, time: Duration) {
        let closed = poll_fn(|cx| if self.drive(cx) { Poll::Pending } else { Poll::Ready(()) });
        // If it closed, the next exchange returns its request unsent.
        let _ = timeout(time, closed).await;
    }

    /// Whether the connection can take another request.
    pub(crate) fn is_idle(&self) -> bool {
        !self.closed && !self.write_failed.get() && !self.single_use && self.sender.is_ready()
    }

    /// Returns the underlying stream after a 101.
    pub(crate) async fn upgraded(mut self: Box<Self>) -> BoxIo {
        poll_fn(|cx| if self.drive(cx) { Poll::Pending } else { Poll::Ready(()) }).await;
        let Parts { io, read_buf, .. } = self.connection.into_parts();
        // The service may have sent data right after its 101.
        rewind(read_buf, Box::new(AbortOnDrop::new(io.into_inner().into_inner().into_inner())))
    }
}

fn classify(unread: &[u8], mut failed: TrySendError<Request<Body>>) -> ExchangeError {
    // Check this first: the preface may arrive before the request is written, and a retry would be pointless.
    if is_http2(unread) {
        return ExchangeError::Failed(Failure::SpeaksHttp2.into());
    }
    if let Some(request) = failed.take_message() {
        return ExchangeError::Unsent(Box::new(request));
    }
    let error = failed.into_error();
    debug!(%error, source = ?std::error::Error::source(&error), "service failed");
    if error.is_parse_too_large() {
        return ExchangeError::Failed(Failure::ResponseHeaders.into());
    }
    if error.is_parse() && is_tls(unread) {
        return ExchangeError::Failed(Failure::SpeaksTls.into());
    }
    if error.is_parse() {
        return ExchangeError::Failed(Failure::BadResponse.into());
    }
    if error.is_user() {
        // The client aborted its request body.
        return ExchangeError::Failed(NoResponse::ClientGone);
    }
    match unread.is_empty() {
        true => ExchangeError::ClosedEarly,
        false => ExchangeError::Failed(Failure::Closed.into()),
    }
}

/// Parses the idle timeout from a header such as `Keep-Alive: timeout=5`.
fn keep_alive(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("keep-alive")?.to_str().ok()?;
    let seconds = value.split(',').find_map(|param| {
        let (name, value) = param.split_once('=')?;
        name.trim().eq_ignore_ascii_case("timeout").then(|| value.trim().parse().ok())?
    })?;
    Some(Duration::from_secs(seconds))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::io;
    use std::pin::Pin;
    use std::task::Waker;

    use http_body_util::BodyExt as _;
    use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf, duplex};

    use super::*;
    use crate::client::error::classify_body;

    /// A service that fails every write. Its response becomes readable after the first one.
    struct RejectingService {
        refused: bool,
        response: &'static [u8],
    }

    impl AsyncRead for RejectingService {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if self.refused { Pin::new(&mut self.response).poll_read(cx, out) } else { Poll::Pending }
        }
    }

    impl AsyncWrite for RejectingService {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            self.refused = true;
            Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn refused(
        response: &'static [u8],
    ) -> Result<(Response<Incoming>, Box<H1Connection>), ExchangeError> {
        let conn = H1Connection::open(Box::new(RejectingService { refused: false, response }), false)
            .await
            .ok()
            .unwrap();
        let upload = Request::post("/").body(Body::from(bytes::Bytes::from_static(b"an upload"))).unwrap();
        conn.exchange(upload).await
    }

    #[tokio::test]
    async fn early_response_survives_a_write_error() {
        let response = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 9\r\n\r\ntoo large";
        let (response, mut conn) = refused(response).await.ok().unwrap();
        assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
        let (body, _) = tokio::join!(response.into_body().collect(), conn.finish());
        assert_eq!(body.unwrap().to_bytes(), "too large");
        assert!(!conn.is_idle(), "the connection must not be reused");
    }

    #[tokio::test]
    async fn malformed_chunks_are_distinguished_from_truncation() {
        for (response, failure) in [
            (&b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\nok\n0\n\n"[..], Failure::BadResponse),
            (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\no", Failure::Truncated),
        ] {
            let (response, mut conn) = refused(response).await.ok().unwrap();
            let (body, _) = tokio::join!(response.into_body().collect(), conn.finish());
            assert_eq!(classify_body(&io::Error::other(body.unwrap_err())), failure);
        }
    }

    #[tokio::test]
    async fn write_error_without_a_response_is_an_early_close() {
        assert!(matches!(refused(b"").await, Err(ExchangeError::ClosedEarly)));
    }

    #[test]
    fn keep_alive_timeout_is_parsed() {
        let parse = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("keep-alive", value.parse().unwrap());
            keep_alive(&headers)
        };
        assert_eq!(parse("timeout=5"), Some(Duration::from_secs(5)));
        assert_eq!(parse("max=100, Timeout = 2"), Some(Duration::from_secs(2)));
        assert_eq!(parse("timeout=soon"), None);
        assert_eq!(parse("max=100"), None);
        assert_eq!(keep_alive(&HeaderMap::new()), None);
    }

    /// Acknowledging every response immediately would cost each request a system call and a packet.
    #[tokio::test]
    async fn only_a_partial_response_is_acknowledged_immediately() {
        for (response, complete) in
            [("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true), ("HTTP/1.1 200 OK\r\n", false)]
        {
            let (near, mut service) = duplex(1 << 10);
            let conn = H1Connection::open(Box::new(near), false).await.ok().unwrap();
            let ack = conn.ack.clone();
            let mut exchange = pin!(conn.exchange(Request::new(Body::default())));
            let mut is_ready = || exchange.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
            assert!(!is_ready());
            service.write_all(response.as_bytes()).await.unwrap();
            assert_eq!(is_ready(), complete);
            assert_eq!(ack.is_pending(), complete, "{response:?}");
        }
    }
}
