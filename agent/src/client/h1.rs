//! One HTTP/1.1 connection to a service. It has no task: the request that uses it moves it, so that a request
//! wakes nothing but itself.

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
use super::error::{Failure, NoAnswer, is_http2, is_tls};
use super::pool::pinned::Hold;
use crate::io::abort::Unframed;
use crate::io::deferred_write_error::{HeardOut, Refused};
use crate::io::quickack::{Haste, Prompt};
use crate::io::rewind::Reread;
use crate::limits::{MAX_BUFFER, MAX_FIELDS};

/// A connection, idle or with its one request.
pub(crate) struct Link {
    sender: SendRequest<Body>,
    connection: Connection<TokioIo<HeardOut<Prompt>>, Body>,
    /// The connection has ended and must not be polled again.
    over: bool,
    /// The service takes nothing more on it.
    refused: Refused,
    haste: Haste,
    /// Not for another request: an upgrade was tried on it, it is logged in, or its framing is in doubt.
    pub(crate) single_use: bool,
    /// It takes [`MAX_FIELDS`] of a response, not as many as hyper does by itself.
    pub(crate) many_fields: bool,
    /// How long the service said it keeps an idle connection.
    pub(crate) announced: Option<Duration>,
    /// The one client it may serve, as it may be logged in.
    pub(crate) hold: Option<Hold<Link>>,
}

/// Why there is no answer from a connection.
pub(crate) enum ExchangeError {
    /// It was closed before anything of the request was written.
    Unsent(Box<Request<Body>>),
    /// It closed before a byte of an answer came. The service may have acted on the request.
    Silent,
    /// The service has done nothing with the request, whose whole body is here again.
    Refused(Body),
    /// It has not, and wants the request by HTTP/1.1. Its body, if that is whole.
    Http1Required(Option<Body>),
    Failed(NoAnswer),
}

impl From<ExchangeError> for NoAnswer {
    fn from(broken: ExchangeError) -> Self {
        match broken {
            ExchangeError::Failed(no_answer) => no_answer,
            ExchangeError::Unsent(_) | ExchangeError::Silent | ExchangeError::Refused(_) => {
                Failure::Closed.into()
            }
            ExchangeError::Http1Required(_) => Failure::BadResponse.into(),
        }
    }
}

impl Link {
    /// HTTP/1.1 on a new connection. `many_fields`: the service is known to need [`MAX_FIELDS`].
    pub(crate) async fn open(io: BoxIo, many_fields: bool) -> Result<Box<Link>, Failure> {
        let mut builder = Builder::new();
        if many_fields {
            builder.max_headers(MAX_FIELDS);
        }
        // A line that is no header field costs only itself, as with NGINX. One that goes on with the field before is part of it
        // (RFC 9112, section 5.2).
        builder.max_buf_size(MAX_BUFFER).ignore_invalid_headers_in_responses(true);
        builder.allow_obsolete_multiline_headers_in_responses(true);
        // A write that fails would end the connection, and an answer that is here already would be lost with it.
        let io = Prompt::new(io);
        let haste = io.haste();
        let io = HeardOut::new(io);
        let refused = io.refused();
        let (sender, connection) = builder.handshake(TokioIo::new(io)).await.map_err(|_| Failure::Closed)?;
        let (over, single_use, announced, hold) = (false, false, None, None);
        Ok(Box::new(Link {
            sender,
            connection,
            over,
            refused,
            haste,
            single_use,
            many_fields,
            announced,
            hold,
        }))
    }

    /// Sends a request and waits for the head of its answer. The link comes back with it.
    pub(crate) async fn exchange(
        mut self: Box<Self>,
        request: Request<Body>,
    ) -> Result<(Response<Incoming>, Box<Link>), ExchangeError> {
        let method = request.method().clone();
        let mut answer = pin!(self.sender.try_send_request(request));
        let answered = poll_fn(|cx| {
            // The connection's error, if any, is the answer's.
            self.drive(cx);
            let mut polled = answer.as_mut().poll(cx);
            // Not before the answer was looked at: a whole one would cost a system call and a packet for nothing.
            if polled.is_pending() && self.haste.owes() {
                self.hurry(cx);
                polled = answer.as_mut().poll(cx);
            }
            match polled {
                Poll::Pending if self.over => Poll::Ready(None),
                polled => polled.map(Some),
            }
        })
        .await;
        match answered {
            Some(Ok(response)) => {
                self.announced = announced(response.headers());
                Ok((response, self))
            }
            Some(Err(e)) if e.error().is_parse_too_large() && !self.many_fields => {
                Box::pin(self.read_again(method)).await
            }
            Some(Err(e)) => Err(broken(&self.connection.into_parts().read_buf, e)),
            // It was closed while it was idle and has not looked at the request, which comes back when the
            // connection is taken apart.
            None => {
                drop(self);
                let unsent = answer.await.err().and_then(|mut failed| failed.take_message());
                Err(unsent.map_or(ExchangeError::Silent, |request| ExchangeError::Unsent(Box::new(request))))
            }
        }
    }

    /// Reads an answer that has more fields than hyper had room for, from its start.
    async fn read_again(
        self: Box<Self>,
        method: Method,
    ) -> Result<(Response<Incoming>, Box<Link>), ExchangeError> {
        let Parts { io, read_buf, .. } = self.connection.into_parts();
        let answer = Reread::new(read_buf, io.into_inner().into_inner().into_inner());
        let failed = |failure: Failure| ExchangeError::Failed(failure.into());
        let mut link = Link::open(Box::new(answer), true).await.map_err(failed)?;
        link.single_use = true;
        let mut request = Request::new(Body::default());
        *request.method_mut() = method;
        // A failure must not give back the request that was made up here: it would be sent.
        let answered = link.exchange(request).await.map_err(|broken| ExchangeError::Failed(broken.into()))?;
        if answered.0.status() == StatusCode::SWITCHING_PROTOCOLS {
            // What the client sends next would go nowhere.
            return Err(failed(Failure::ResponseHeaders));
        }
        Ok(answered)
    }

    /// Moves bytes both ways. False once the connection has ended.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.over {
            self.over = self.connection.poll_without_shutdown(cx).is_ready();
        }
        !self.over
    }

    /// Has the service send what it may keep back of its answer. False once the connection has ended.
    pub(crate) fn hurry(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.haste.owes() {
            return true;
        }
        self.haste.set_waits(true);
        let goes_on = self.drive(cx);
        self.haste.set_waits(false);
        goes_on
    }

    /// Waits until the request is sent whole and its answer read whole: an answer may come before the request's
    /// end. Returns false if the connection has ended instead.
    pub(crate) async fn finish(&mut self) -> bool {
        poll_fn(|cx| {
            if self.over {
                return Poll::Ready(false);
            }
            if !self.sender.is_ready() && !self.drive(cx) {
                return Poll::Ready(false);
            }
            if self.sender.is_ready() { Poll::Ready(true) } else { Poll::Pending }
        })
        .await
    }

    /// Waits whether the service closes it while it is idle, for so long at most.
    pub(crate) async fn watch(&mut self, time: Duration) {
        let closed = poll_fn(|cx| if self.drive(cx) { Poll::Pending } else { Poll::Ready(()) });
        // One that has closed gives its next request back.
        let _ = timeout(time, closed).await;
    }

    /// May another request use it?
    pub(crate) fn is_idle(&self) -> bool {
        !self.over && !self.refused.get() && !self.single_use && self.sender.is_ready()
    }

    /// The bytes under it, after a 101.
    pub(crate) async fn upgraded(mut self: Box<Self>) -> BoxIo {
        poll_fn(|cx| if self.drive(cx) { Poll::Pending } else { Poll::Ready(()) }).await;
        let Parts { io, read_buf, .. } = self.connection.into_parts();
        // The service may have spoken right behind its 101.
        rewind(read_buf, Box::new(Unframed::new(io.into_inner().into_inner().into_inner())))
    }
}

fn broken(unread: &[u8], mut failed: TrySendError<Request<Body>>) -> ExchangeError {
    // It may have said so before the request was written, which would be tried again for nothing.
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
        // The client's body broke off.
        return ExchangeError::Failed(NoAnswer::ClientGone);
    }
    match unread.is_empty() {
        true => ExchangeError::Silent,
        false => ExchangeError::Failed(Failure::Closed.into()),
    }
}

/// `Keep-Alive: timeout=5`, as services announce when they close an idle connection.
fn announced(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("keep-alive")?.to_str().ok()?;
    let seconds = value.split(',').find_map(|word| {
        let (name, value) = word.split_once('=')?;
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
    use crate::client::error::of_body;

    /// A service that refuses what it is sent. Then its answer can be read.
    struct Refusing {
        refused: bool,
        answer: &'static [u8],
    }

    impl AsyncRead for Refusing {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if self.refused { Pin::new(&mut self.answer).poll_read(cx, out) } else { Poll::Pending }
        }
    }

    impl AsyncWrite for Refusing {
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

    async fn refused(answer: &'static [u8]) -> Result<(Response<Incoming>, Box<Link>), ExchangeError> {
        let link = Link::open(Box::new(Refusing { refused: false, answer }), false).await.ok().unwrap();
        let upload = Request::post("/").body(Body::from(bytes::Bytes::from_static(b"an upload"))).unwrap();
        link.exchange(upload).await
    }

    /// It was lost with the connection, and the client read 502.
    #[tokio::test]
    async fn an_answer_is_whole_though_the_service_refuses_the_rest_of_the_request() {
        let answer = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 9\r\n\r\ntoo large";
        let (response, mut link) = refused(answer).await.ok().unwrap();
        assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
        let (body, _) = tokio::join!(response.into_body().collect(), link.finish());
        assert_eq!(body.unwrap().to_bytes(), "too large");
        assert!(!link.is_idle(), "its service takes no other request on it");
    }

    /// The log said that the service had closed the connection.
    #[tokio::test]
    async fn chunks_that_cannot_be_read_are_told_from_a_connection_that_closed() {
        for (answer, failure) in [
            (&b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\nok\n0\n\n"[..], Failure::BadResponse),
            (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\no", Failure::Truncated),
        ] {
            let (response, mut link) = refused(answer).await.ok().unwrap();
            let (body, _) = tokio::join!(response.into_body().collect(), link.finish());
            assert_eq!(of_body(&io::Error::other(body.unwrap_err())), failure);
        }
    }

    #[tokio::test]
    async fn a_service_that_refuses_a_request_without_an_answer_is_silent() {
        assert!(matches!(refused(b"").await, Err(ExchangeError::Silent)));
    }

    #[test]
    fn a_keep_alive_announcement_is_understood() {
        let said = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("keep-alive", value.parse().unwrap());
            announced(&headers)
        };
        assert_eq!(said("timeout=5"), Some(Duration::from_secs(5)));
        assert_eq!(said("max=100, Timeout = 2"), Some(Duration::from_secs(2)));
        assert_eq!(said("timeout=soon"), None);
        assert_eq!(said("max=100"), None);
        assert_eq!(announced(&HeaderMap::new()), None);
    }

    /// Each answer was acknowledged at once: one more system call and one more packet for every request.
    #[tokio::test]
    async fn half_a_head_is_acknowledged_at_once_and_a_whole_answer_is_not() {
        for (answer, whole) in
            [("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true), ("HTTP/1.1 200 OK\r\n", false)]
        {
            let (near, mut service) = duplex(1 << 10);
            let link = Link::open(Box::new(near), false).await.ok().unwrap();
            let haste = link.haste.clone();
            let mut exchange = pin!(link.exchange(Request::new(Body::default())));
            let mut is_answered =
                || exchange.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
            assert!(!is_answered());
            service.write_all(answer.as_bytes()).await.unwrap();
            assert_eq!(is_answered(), whole);
            assert_eq!(haste.owes(), whole, "{answer:?}");
        }
    }
}
