//! Tests for one HTTP/1.1 connection, on scripted streams.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::task::Waker;

use http::{HeaderMap, Request};
use piko_tunnel::stream::receive::ReceiveError;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter, ReadBuf, duplex};

use super::*;
use crate::client::error::classify_body;
use crate::client::request::StreamState;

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

/// A request body that is available at once.
struct Frames(VecDeque<Frame<Bytes>>);

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        Poll::Ready(self.0.pop_front().map(Ok))
    }
}

async fn post(
    conn: &mut H1Connection,
    header: (&str, &str),
    body: Body,
) -> Result<ResponseHead, ExchangeError> {
    let request = Request::post("/").header(header.0, header.1).body(()).unwrap();
    let request = ServiceRequest::parse(request.into_parts().0, StreamState::Open).unwrap();
    conn.exchange((&request, &Authority::from_static("service")), body, &|_, _| {}).await
}

async fn collect(conn: &mut H1Connection) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(frame) = poll_fn(|cx| conn.poll_frame(cx)).await {
        body.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(body)
}

async fn refused(response: &'static [u8]) -> Result<(ResponseHead, Box<H1Connection>), ExchangeError> {
    let mut conn = H1Connection::new(Box::new(RejectingService { refused: false, response }));
    Ok((post(&mut conn, ("content-length", "9"), Bytes::from("an upload").into()).await?, conn))
}

#[tokio::test]
async fn early_response_survives_a_write_error() {
    let response = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 9\r\n\r\ntoo large";
    let (head, mut conn) = refused(response).await.ok().unwrap();
    assert_eq!(head.parts.status, StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(collect(&mut conn).await.unwrap(), b"too large");
    assert!(!conn.make_idle(), "the connection must not be reused");
}

#[tokio::test]
async fn malformed_chunks_are_distinguished_from_truncation() {
    for (response, failure) in [
        (
            &b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\nok\n0\n\n"[..],
            AgentFailure::BadResponse,
        ),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\no", AgentFailure::Truncated),
    ] {
        let (_, mut conn) = refused(response).await.ok().unwrap();
        assert_eq!(classify_body(&collect(&mut conn).await.unwrap_err()), failure);
    }
}

#[tokio::test]
async fn write_error_without_a_response_is_an_early_close() {
    assert!(matches!(refused(b"").await, Err(ExchangeError::ClosedEarly)));
}

#[tokio::test]
async fn request_is_not_sent_after_unsolicited_bytes() {
    let (near, mut service) = duplex(1 << 10);
    let mut conn = H1Connection::new(Box::new(near));
    assert!(conn.make_idle());
    service.write_all(b"HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    assert!(matches!(post(&mut conn, ("a", "b"), Body::default()).await, Err(ExchangeError::Unsent(_))));
    drop(conn);
    assert_eq!(service.read(&mut [0]).await.unwrap(), 0);
}

/// A service at its connection limit may respond without reading the request.
#[tokio::test]
async fn response_that_precedes_the_first_request_is_accepted() {
    let (near, mut service) = duplex(1 << 10);
    service.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    let head = post(&mut H1Connection::new(Box::new(near)), ("a", "b"), Body::default()).await.ok().unwrap();
    assert_eq!(head.parts.status, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn body_that_differs_from_its_length_is_aborted() {
    for body in ["ab", "abcd"] {
        let (near, _service) = duplex(1 << 10);
        let sent =
            post(&mut H1Connection::new(Box::new(near)), ("content-length", "3"), Bytes::from(body).into())
                .await;
        assert!(matches!(sent, Err(ExchangeError::Failed(NoResponse::ClientGone))), "{body}");
    }
}

/// The stream accepts a few bytes at a time, and holds the last ones back until it is flushed, as TLS may.
#[tokio::test]
async fn chunks_and_announced_trailers_survive_partial_writes() {
    let large = "x".repeat(20_000);
    let expected = format!(
        "POST / HTTP/1.1\r\nHost: service\r\nTransfer-Encoding: chunked\r\nTrailer: x-sum, authorization\r\n\r\n\
         2\r\nab\r\n4E20\r\n{large}\r\n1\r\nc\r\n0\r\nX-Sum: 1\r\n\r\n"
    );
    for (capacity, held) in [(1, 0), (7, 0), (100, 64), (1 << 16, 1 << 16)] {
        let mut frames: VecDeque<_> =
            ["ab", "", &large, "c"].map(|data| Frame::data(data.to_owned().into())).into();
        let trailers = ["x-sum", "x-other", "authorization"].map(|name| (name.parse().unwrap(), 1.into()));
        frames.push_back(Frame::trailers(HeaderMap::from_iter(trailers)));
        let (near, mut service) = duplex(capacity);
        let mut conn = H1Connection::new(Box::new(BufWriter::with_capacity(held, near)));
        let serving = async {
            let mut request = vec![0; expected.len()];
            service.read_exact(&mut request).await.unwrap();
            assert_eq!(request, expected.as_bytes());
            service.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        };
        let sending = post(&mut conn, ("trailer", "X-Sum, Authorization"), Body::streaming(Frames(frames)));
        assert!(tokio::join!(sending, serving).0.is_ok());
        assert!(conn.make_idle());
    }
}

/// Acknowledging every response immediately would cost each request a system call and a packet.
#[tokio::test]
async fn only_a_partial_response_is_acknowledged_immediately() {
    for (response, complete) in
        [("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true), ("HTTP/1.1 200 OK\r\n", false)]
    {
        let (near, mut service) = duplex(1 << 10);
        let mut conn = H1Connection::new(Box::new(near));
        {
            let mut exchange = pin!(post(&mut conn, ("content-length", "0"), Body::default()));
            let mut is_ready = || exchange.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
            assert!(!is_ready());
            service.write_all(response.as_bytes()).await.unwrap();
            assert_eq!(is_ready(), complete);
        }
        assert_eq!(conn.io.ack_pending, complete, "{response:?}");
    }
}

#[tokio::test]
async fn buffered_chunks_do_not_starve_other_tasks() {
    let response = format!(
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{}0\r\n\r\n",
        "1\r\nx\r\n".repeat(1000)
    );
    let (_, mut conn) = refused(response.leak().as_bytes()).await.ok().unwrap();
    let other = tokio::spawn(async {});
    assert_eq!(collect(&mut conn).await.unwrap().len(), 1000);
    assert!(other.is_finished());
}
