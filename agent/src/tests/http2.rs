//! Tests for HTTP/2 services: informational responses, aborted bodies, early responses and retries.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{Request, Response};
use piko_tunnel::limits::MAX_INFORMATIONAL;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{Tunnel, head, read};

/// A service whose behavior is selected by the path. It reports how each request body ended.
struct Service {
    addr: String,
    ends: UnboundedReceiver<Result<usize, Option<Reason>>>,
    _task: AbortOnDropHandle<()>,
}

/// SETTINGS, then a GOAWAY with `NO_ERROR` that excludes every stream.
const GOAWAY: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// Sends `response` whenever the input ends with `end`, until the peer closes.
async fn reply(mut stream: TcpStream, end: &[u8], response: &[u8]) {
    let mut read = Vec::new();
    while stream.read_buf(&mut read).await.is_ok_and(|more| more > 0) {
        if read.ends_with(end) {
            read.clear();
            stream.write_all(response).await.unwrap();
        }
    }
}

impl Service {
    async fn start() -> Service {
        Service::after(0).await
    }

    /// Sends GOAWAY on the first `left` connections without processing their requests.
    async fn after(mut left: usize) -> Service {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = format!("h2c://{}", listener.local_addr().unwrap());
        let (ends_tx, ends) = unbounded_channel();
        let task = async move {
            let mut tasks = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let ends_tx = ends_tx.clone();
                if left > 0 {
                    left -= 1;
                    tasks.spawn(reply(stream, b"the end", GOAWAY));
                    continue;
                }
                tasks.spawn(async move {
                    let mut first = [0; 3];
                    stream.peek(&mut first).await.unwrap();
                    if &first != b"PRI" {
                        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\nHTTP/1.1";
                        return reply(stream, b"\r\n0\r\n\r\n", response).await;
                    }
                    let mut connection = h2::server::handshake(stream).await.unwrap();
                    let mut responses = tokio::task::JoinSet::new();
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        let ends_tx = ends_tx.clone();
                        responses.spawn(async move {
                            let _ = ends_tx.send(response(request, respond).await);
                        });
                    }
                });
            }
        };
        Service { addr, ends, _task: AbortOnDropHandle::new(tokio::spawn(task)) }
    }

    async fn end_of_body(&mut self) -> Result<usize, Option<Reason>> {
        timeout(Duration::from_secs(20), self.ends.recv()).await.expect("within 20 s").unwrap()
    }
}

fn status(status: u16) -> Response<()> {
    let link = ("link", "a");
    Response::builder()
        .status(status)
        .header(link.0, link.1)
        .header("x-piko-error", "forged")
        .body(())
        .unwrap()
}

async fn response(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> Result<usize, Option<Reason>> {
    let path = request.uri().path().to_owned();
    let mut body = request.into_body();
    static REFUSED: AtomicBool = AtomicBool::new(false);
    match path.as_str() {
        "/second-try" if !REFUSED.swap(true, Relaxed) => {
            respond.send_reset(Reason::REFUSED_STREAM);
            return Ok(0);
        }
        "/hints" => {
            respond.send_informational(status(100)).unwrap();
            for _ in 0..2 * MAX_INFORMATIONAL {
                respond.send_informational(status(103)).unwrap();
            }
        }
        "/http1" => {
            respond.send_reset(Reason::HTTP_1_1_REQUIRED);
            return Ok(0);
        }
        "/early" => {
            let mut stream = respond.send_response(status(413), false).unwrap();
            stream.send_data("too large".into(), true).unwrap();
            // Dropping the last handle makes h2 reset the stream with NO_ERROR (RFC 9113, section 8.1).
            return Ok(0);
        }
        "/upload" => respond.send_informational(status(103)).unwrap(),
        "/breaks" => {
            let mut stream = respond.send_response(status(200), false).unwrap();
            stream.send_data("half".into(), false).unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            stream.send_reset(Reason::CANCEL);
            return Ok(0);
        }
        _ => {}
    }
    let mut length = 0;
    while let Some(data) = body.data().await {
        let data = data.map_err(|e| e.reason())?;
        length += data.len();
        let _ = body.flow_control().release_capacity(data.len());
    }
    let mut stream = respond.send_response(status(200), false).unwrap();
    stream.send_data("ok".into(), true).unwrap();
    Ok(length)
}

fn post(path: &str) -> Request<()> {
    Request::post(format!("http://client.example{path}")).body(()).unwrap()
}

#[tokio::test]
async fn early_hints_are_sanitized_and_bounded() {
    let service = Service::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let get = Request::get("http://client.example/hints").body(()).unwrap();
    let (mut response, _) = tunnel.send(get, true).await;
    let mut seen = Vec::new();
    let last = poll_fn(|cx| {
        while let Poll::Ready(Some(Ok(hint))) = response.poll_informational(cx) {
            seen.push(hint);
        }
        Pin::new(&mut response).poll(cx)
    });
    let last = timeout(Duration::from_secs(20), last).await.expect("within 20 s").unwrap();
    assert_eq!((seen.len(), last.status().as_u16()), (MAX_INFORMATIONAL, 200));
    for hint in &seen {
        assert_eq!((hint.status().as_u16(), hint.headers().len()), (103, 1), "{hint:?}");
        assert_eq!(hint.headers()["link"], "a");
    }
}

/// hyper's client would treat this reset as the end of the body.
#[tokio::test]
async fn reset_response_does_not_look_complete() {
    let service = Service::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let response = tunnel.get("/breaks").await;
    assert_eq!((response.status, response.body.as_str(), response.complete), (200, "half", false));
    // The connection remains usable.
    assert_eq!(tunnel.get("/ok").await.body, "ok");
}

#[tokio::test]
async fn early_response_is_read_in_full() {
    let service = Service::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let (response, mut stream) = tunnel.send(post("/early"), false).await;
    stream.send_data("the first of many".into(), false).unwrap();
    let response = read(response).await;
    assert_eq!((response.status, response.body.as_str(), response.complete), (413, "too large", true));
    assert_eq!(tunnel.get("/ok").await.body, "ok");
}

#[tokio::test]
async fn service_sees_an_aborted_upload() {
    let mut service = Service::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let (mut response, mut stream) = tunnel.send(post("/upload"), false).await;
    stream.send_data("half".into(), false).unwrap();
    // Wait until the service has the request; a queued one would never reach it.
    poll_fn(|cx| response.poll_informational(cx)).await.unwrap().unwrap();
    stream.send_reset(Reason::CANCEL);
    drop(response);
    assert_eq!(service.end_of_body().await, Err(Some(Reason::CANCEL)));
    // A complete upload still succeeds.
    let (response, mut stream) = tunnel.send(post("/upload"), false).await;
    stream.send_data("whole".into(), true).unwrap();
    assert_eq!(head(response).await.status(), 200);
    assert_eq!(service.end_of_body().await, Ok(5));
}

/// NGINX sends GOAWAY after 1,000 requests and ignores those in transit.
#[tokio::test]
async fn refused_request_is_retried_with_its_body() {
    let mut service = Service::after(2).await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    assert_eq!(tunnel.request(post("/upload"), Some("this is the end")).await.body, "ok");
    assert_eq!(service.end_of_body().await, Ok(15));
    assert_eq!(tunnel.request(post("/second-try"), None).await.body, "ok");
}

/// IIS and Apache send `HTTP_1_1_REQUIRED` for resources that need a client certificate.
#[tokio::test]
async fn http1_required_switches_all_later_requests() {
    let service = Service::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    assert_eq!(tunnel.request(post("/ok"), Some("hello")).await.body, "ok");
    assert_eq!(tunnel.request(post("/http1"), Some("hello")).await.body, "HTTP/1.1");
    assert_eq!(tunnel.request(post("/ok"), Some("hello")).await.body, "HTTP/1.1");
}

#[tokio::test]
async fn requests_beyond_the_stream_limit_are_queued() {
    let service = Service::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let mut open = Vec::new();
    for _ in 0..150 {
        open.push(tunnel.send(post("/upload"), false).await);
    }
    for (response, mut stream) in open {
        stream.send_data("x".into(), true).unwrap();
        assert_eq!(read(response).await.body, "ok");
    }
}

#[tokio::test]
async fn upload_that_is_queued_at_the_stream_limit_completes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tunnel = Tunnel::open(&[format!("e/h2c://{}", listener.local_addr().unwrap())]).await;
    let (accepted_tx, mut accepted) = unbounded_channel();
    let _service = AbortOnDropHandle::new(tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let handshake = h2::server::Builder::new().max_concurrent_streams(1).handshake::<_, Bytes>(stream);
        let mut connection = handshake.await.unwrap();
        while let Some(Ok(stream)) = connection.accept().await {
            accepted_tx.send(stream).unwrap();
        }
    }));
    let mut requests = Vec::new();
    for method in ["GET", "POST", "GET"] {
        let request = Request::builder().method(method).uri("http://client.example/").body(()).unwrap();
        let (response, mut body) = tunnel.send(request, method == "GET").await;
        if method == "POST" {
            body.send_data("upload".into(), true).unwrap();
        }
        requests.push((response, body));
        // Lets the request reach the service's connection before the next one.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let _responder = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some((request, mut respond)) = accepted.recv().await {
            let mut body = request.into_body();
            while body.data().await.is_some() {}
            respond.send_response(Response::new(()), true).unwrap();
        }
    }));
    for (response, _body) in requests {
        assert_eq!(read(response).await.status, 200);
    }
}
