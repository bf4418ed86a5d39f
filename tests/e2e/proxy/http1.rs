//! HTTP/1 on the proxy port, tested at the wire level.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_test_support::client::raw;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// A service that records each raw request and sends a fixed response.
struct Recorder {
    addr: SocketAddr,
    seen: Arc<Mutex<Vec<Vec<u8>>>>,
    _task: AbortOnDropHandle<()>,
}

impl Recorder {
    async fn start(response: &'static str) -> Recorder {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let seen = Arc::<Mutex<Vec<Vec<u8>>>>::default();
        let record = seen.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, response, record.clone()));
            }
        });
        Recorder { addr, seen, _task: AbortOnDropHandle::new(task) }
    }

    /// The last request, as text.
    fn last(&self) -> String {
        let last = self.seen.lock().last().cloned().unwrap_or_default();
        String::from_utf8_lossy(&last).into_owned()
    }
}

async fn serve(mut stream: TcpStream, response: &'static str, record: Arc<Mutex<Vec<Vec<u8>>>>) {
    let mut read = Vec::new();
    while stream.read_buf(&mut read).await.is_ok_and(|n| n > 0) {
        let text = String::from_utf8_lossy(&read).to_lowercase();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let chunked = head.contains("transfer-encoding: chunked");
        let whole = body.starts_with("0\r\n") || body.contains("\r\n0\r\n");
        if chunked && !(whole && body.ends_with("\r\n\r\n")) {
            continue;
        }
        record.lock().push(std::mem::take(&mut read));
        if stream.write_all(response.as_bytes()).await.is_err() {
            return;
        }
    }
}

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

struct Path {
    node: Node,
    recorder: Recorder,
    _agent: Program,
}

async fn path(response: &'static str) -> Path {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let recorder = Recorder::start(response).await;
    let agent = agent(piko(), node.upstream, &format!("e/{}", recorder.addr), &[]);
    node.routes("e", 200).await;
    Path { node, recorder, _agent: agent }
}

impl Path {
    /// Sends one request on a new connection.
    async fn send(&self, request: &[u8]) -> String {
        within("a response", raw(self.node.proxy, request)).await.unwrap()
    }
}

fn request(line: &str, more: &str) -> Vec<u8> {
    format!("{line}\r\nHost: e.x\r\nConnection: close\r\n{more}\r\n").into_bytes()
}

#[tokio::test]
async fn trailers_are_forwarded_in_both_directions() {
    let response = "HTTP/1.1 200 OK\r\nTrailer: X-Sum\r\nTransfer-Encoding: chunked\r\n\r\n\
                  2\r\nok\r\n0\r\nX-Sum: 7\r\nKeep-Alive: 1\r\nX-Piko-Error: made-up\r\n\r\n";
    let path = path(response).await;
    let body = "Trailer: X-Check\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-Check: 5\r\n\
                X-Piko-Endpoint: other\r\nContent-Length: 9\r\n";
    let got = path.send(&request("POST / HTTP/1.1", body)).await;
    assert!(got.to_lowercase().contains("\r\ntrailer: x-sum\r\n"), "{got}");
    assert!(got.ends_with("2\r\nok\r\n0\r\nx-sum: 7\r\n\r\n"), "{got}");
    let seen = path.recorder.last().to_lowercase();
    assert!(seen.ends_with("3\r\nabc\r\n0\r\nx-check: 5\r\n\r\n"), "{seen}");
    // HTTP/1.0 has no chunks or trailers, so none are announced.
    let old = path.send(&request("GET / HTTP/1.0", "")).await;
    assert!(old.ends_with("\r\n\r\nok") && !old.to_lowercase().contains("trailer"), "{old}");
    assert!(!old.to_lowercase().contains("transfer-encoding"), "{old}");
}

#[tokio::test]
async fn unannounced_trailers_require_te_trailers() {
    let path =
        path("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 7\r\n\r\n").await;
    let with_te = path.send(&request("GET / HTTP/1.1", "TE: trailers\r\n")).await;
    assert!(with_te.ends_with("2\r\nok\r\n0\r\nx-sum: 7\r\n\r\n"), "{with_te}");
    let without_te = path.send(&request("GET / HTTP/1.1", "")).await;
    assert!(without_te.ends_with("2\r\nok\r\n0\r\n\r\n"), "{without_te}");
}

#[tokio::test]
async fn service_date_header_is_preserved() {
    let dated =
        path("HTTP/1.1 200 OK\r\nDate: Wed, 09 Jun 2021 10:18:14 GMT\r\nContent-Length: 2\r\n\r\nok").await;
    let got = dated.send(&request("GET / HTTP/1.1", "")).await;
    assert_eq!(got.to_lowercase().matches("\r\ndate: ").count(), 1, "{got}");
    assert!(got.contains("Wed, 09 Jun 2021 10:18:14 GMT"), "{got}");
    let undated = path(OK).await;
    let got = undated.send(&request("GET / HTTP/1.1", "")).await;
    assert_eq!(got.to_lowercase().matches("\r\ndate: ").count(), 1, "{got}");
}

/// `nc -N` and old monitoring scripts half-close after the request.
#[tokio::test]
async fn half_closed_client_gets_its_responses() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("e/{}", service.addr), &[]);
    node.routes("e", 200).await;
    let close = "GET /slow/300 HTTP/1.1\r\nHost: e.x\r\nConnection: close\r\n\r\n";
    let old = "GET /slow/300 HTTP/1.0\r\nHost: e.x\r\n\r\n";
    let two = format!("GET /slow/300 HTTP/1.1\r\nHost: e.x\r\n\r\n{close}");
    // Slow enough for two probes.
    let write = "POST /slow/3000 HTTP/1.0\r\nHost: e.x\r\nContent-Length: 1\r\n\r\nx";
    for (raw_request, count) in [(close, 1), (old, 1), (&two, 2), (write, 1)] {
        let mut stream = TcpStream::connect(node.proxy).await.unwrap();
        stream.write_all(raw_request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut got = String::new();
        within("the responses", stream.read_to_string(&mut got)).await.unwrap();
        assert!(got.starts_with("HTTP/1.1 200"), "{raw_request}: {got}");
        assert_eq!(got.matches("HTTP/1.1 200").count(), count, "{raw_request}: {got}");
    }
}

#[tokio::test]
async fn client_disconnect_cancels_its_request() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("e/{}", service.addr), &["--timeout=10m"]);
    node.routes("e", 200).await;
    let in_flight = async |count: f64| {
        eventually("the in-flight count matches", || async {
            (node.metric("piko_proxy_requests_in_flight").await == count).then_some(())
        })
        .await;
    };
    // More pipelined data than the node reads ahead, so a FIN would be stuck behind it.
    let ahead = "GET / HTTP/1.1\r\nHost: e.x\r\n\r\n".repeat(4_000);
    for (path, how, ahead, reset) in [
        ("/slow/600000", "closed", "", false),
        ("/slow/600000", "reset", "", true),
        ("/slow/600000", "reset behind requests that wait", ahead.as_str(), true),
        ("/sse", "closed while it was answered", "", false),
        ("/sse", "reset while it was answered", "", true),
    ] {
        let mut stream = TcpStream::connect(node.proxy).await.unwrap();
        let raw_request = format!("GET {path} HTTP/1.1\r\nHost: e.x\r\n\r\n{ahead}");
        stream.write_all(raw_request.as_bytes()).await.unwrap();
        in_flight(1.0).await;
        if reset {
            stream.set_zero_linger().unwrap();
        }
        drop(stream);
        in_flight(0.0).await;
        eventually("the service sees the disconnect", || async { (service.streaming() == 0).then_some(()) })
            .await;
        assert!(!how.is_empty());
    }
}

/// Otherwise the request holds a permit and a service connection until the service next writes.
#[tokio::test]
async fn disconnect_is_detected_after_a_declined_upgrade() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let response = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n";
    let recorder = Recorder::start(response).await;
    let _agent = agent(piko(), node.upstream, &format!("e/{}", recorder.addr), &[]);
    node.upstreams(1).await;
    let mut stream = TcpStream::connect(node.proxy).await.unwrap();
    let raw_request = b"GET /events HTTP/1.1\r\nHost: e.x\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n";
    stream.write_all(raw_request).await.unwrap();
    let mut read = Vec::new();
    while !String::from_utf8_lossy(&read).contains("hello") {
        assert!(within("the response", stream.read_buf(&mut read)).await.unwrap() > 0);
    }
    drop(stream);
    eventually("the request ends", || async {
        (node.metric("piko_proxy_requests_in_flight").await == 0.0).then_some(())
    })
    .await;
}

/// Parse errors get an error code and an access log line, instead of a bare 400 and a Pingora error log.
#[tokio::test]
async fn malformed_requests_get_an_error_code_and_a_log_line() {
    let path = path(OK).await;
    let before = path.recorder.seen.lock().len();
    let long = format!("GET /{} HTTP/1.1", "a".repeat(100_000));
    let large = format!("X-Large: {}\r\n", "a".repeat(200_000));
    let te = |coding: &str| format!("Transfer-Encoding: {coding}\r\n\r\n0\r\n\r\n");
    for (line, more, status, code) in [
        ("GET /a b HTTP/1.1", "", 400, "bad_request"),
        ("GET /a#b HTTP/1.1", "", 400, "bad_request"),
        ("GET / HTTP/1.1", "X : y\r\n", 400, "bad_request"),
        ("GET / HTTP/1.1", "X: y\r\n z\r\n", 400, "bad_request"),
        ("GET / HTTP/1.1", "X: y\nZ: z\r\n", 400, "bad_request"),
        ("GET / HTTP/1.1", "Host: f.x\r\n", 400, "invalid_host"),
        ("GET http://f.x/ HTTP/1.1", "", 400, "invalid_host"),
        ("GET / HTTP/1.1", "Content-Length: 1\r\nContent-Length: 2\r\n", 400, "bad_request"),
        ("POST / HTTP/1.1", &format!("Content-Length: 5\r\n{}", te("chunked")), 400, "bad_request"),
        ("POST / HTTP/1.0", &te("chunked"), 400, "bad_request"),
        ("POST / HTTP/1.1", &te("gzip, chunked"), 501, "unsupported_transfer_coding"),
        (&long, "", 414, "uri_too_long"),
        ("GET / HTTP/1.1", &large, 431, "headers_too_large"),
        ("GET / HTTP/2.0", "", 505, "unsupported_http_version"),
        ("CONNECT e.x:1 HTTP/1.1", "", 501, "connect_not_supported"),
    ] {
        let line_shown = &line[..line.len().min(60)];
        let next = request("GET /smuggled HTTP/1.1", "");
        let got = path.send(&[request(line, more), next].concat()).await;
        assert!(got.starts_with(&format!("HTTP/1.1 {status} ")), "{line_shown} {more:.60}: {got}");
        assert!(got.contains(&format!("x-piko-error: {code}\r\n")), "{line_shown} {more:.60}: {got}");
        assert!(got.contains("Connection: close\r\n"), "{line_shown} {more:.60}: {got}");
        assert_eq!(got.matches("Content-Length: ").count(), 1, "only one response is sent: {got}");
    }
    assert_eq!(path.recorder.seen.lock().len(), before, "nothing reached the service");
    let count =
        async |code: &str| path.node.metric(&format!("piko_proxy_errors_total{{code=\"{code}\"}}")).await;
    assert_eq!((count("bad_request").await, count("uri_too_long").await), (8.0, 1.0));
    let log = path.node.program.log();
    assert!(log.contains("\"error\":\"uri_too_long\"") && log.contains("\"status\":505"), "{log}");
    assert!(!log.contains("\"level\":\"ERROR\""), "{log}");
}

/// Some parsers treat a bare LF as the end of the line and others as part of the extension, which enables smuggling.
#[tokio::test]
async fn a_bare_lf_in_a_chunk_extension_is_refused() {
    let path = path(OK).await;
    for body in
        ["3;\nabc\r\n0\r\n\r\n", "3\nabc\n0\n\n", "3;a\nb\r\nabc\r\n0\r\n\r\n", "3\r\nabcX\r\n0\r\n\r\n"]
    {
        let got = path
            .send(&request("POST / HTTP/1.1", &format!("Transfer-Encoding: chunked\r\n\r\n{body}")))
            .await;
        assert!(got.starts_with("HTTP/1.1 400 ") && got.contains("bad_request"), "{body:?}: {got}");
        assert_eq!(got.matches("HTTP/1.1").count(), 1, "{body:?}: {got}");
    }
    let body = "3;a=b\r\nabc\r\n0;x\r\n\r\n";
    let got =
        path.send(&request("POST / HTTP/1.1", &format!("Transfer-Encoding: chunked\r\n\r\n{body}"))).await;
    assert!(got.starts_with("HTTP/1.1 200 "), "{got}");
    let seen = path.recorder.last();
    assert!(seen.ends_with("\r\n\r\n3\r\nabc\r\n0\r\n\r\n"), "the body is re-chunked: {seen}");
}

#[tokio::test]
async fn request_targets_are_forwarded_byte_for_byte() {
    let path = path(OK).await;
    let deep = format!("/{}", "a".repeat(60_000));
    for (target, seen) in [
        (&b"//a/../b/./%2e%2E%00%2f;c=d,e:f@g!$&'()*+~?h=i?j/k&&="[..], None),
        (b"/{a}|b\\c^d[e]\"f\"?{g}|h\\i^j[k]`l'", None),
        ("/\u{e4}?\u{20ac}".as_bytes(), None),
        (deep.as_bytes(), None),
        // Targets that the tunnel's HTTP library cannot carry unchanged.
        (b"/<a>`b`?\"<c>\"", Some(&b"/%3Ca%3E%60b%60?%22%3Cc%3E%22"[..])),
        (b"/caf\xe9?\xe9", Some(b"/caf%E9?%E9")),
        (b"http://e.x/a?b", Some(b"/a?b")),
    ] {
        let line = [b"GET ", target, b" HTTP/1.1\r\nHost: e.x\r\nConnection: close\r\n\r\n"].concat();
        let got = path.send(&line).await;
        assert!(got.starts_with("HTTP/1.1 200 "), "{}: {got}", target.escape_ascii());
        let first = [b"GET ", seen.unwrap_or(target), b" HTTP/1.1\r\n"].concat();
        let last = path.recorder.seen.lock().last().cloned().unwrap_or_default();
        assert!(
            last.starts_with(&first),
            "{}: {:.200}",
            target.escape_ascii(),
            last.escape_ascii().to_string()
        );
    }
}
