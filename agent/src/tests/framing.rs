//! Tests for message framing. No client or service behavior may corrupt the next request on a connection.

use http::Request;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::recorder::Recorder;
use super::{Tunnel, read};

const METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "BREW"];
const RESPONSES: [(&str, u16); 14] = [
    ("ok", 200),
    ("early", 200),
    ("chunked", 200),
    ("none", 204),
    ("unmodified", 304),
    ("refused", 403),
    ("eof", 200),
    ("close", 200),
    ("identity", 200),
    ("both", 200),
    ("twice", 200),
    ("hints", 200),
    ("hundred", 200),
    ("switch", 101),
];

/// A request's framing, and the expected rejection if any.
struct Framing {
    headers: &'static [(&'static str, &'static str)],
    body: Option<&'static str>,
    /// The stream stays open, as for an upgrade.
    open: bool,
    refused: Option<(u16, &'static str)>,
}

const UPGRADE: (&str, &str) = ("x-piko-upgrade", "websocket");
const TCP: (&str, &str) = ("x-piko-upgrade", "tcp");

fn framings() -> Vec<Framing> {
    let valid = |headers, body| Framing { headers, body, open: false, refused: None };
    let upgrade = |headers, refused| Framing { headers, body: None, open: true, refused };
    vec![
        valid(&[], None),
        valid(&[("content-length", "0")], None),
        valid(&[("content-length", "5")], Some("hello")),
        valid(&[("content-length", "5"), ("content-length", "5")], Some("hello")),
        valid(&[], Some("hello")),
        valid(&[("expect", "100-continue"), ("trailer", "x"), ("te", "trailers")], Some("hello")),
        Framing {
            headers: &[("content-length", "5"), ("content-length", "30")],
            body: Some("hello"),
            open: false,
            // h2 resets the stream before the agent could respond with 400.
            refused: Some((0, "")),
        },
        upgrade(&[UPGRADE], None),
        upgrade(&[UPGRADE, ("content-length", "0")], None),
        upgrade(&[UPGRADE, ("content-length", "30")], Some((400, "upgrade_with_body"))),
        upgrade(
            &[UPGRADE, ("expect", "100-continue"), ("content-length", "5")],
            Some((400, "upgrade_with_body")),
        ),
        upgrade(&[UPGRADE, ("x-piko-upgrade-body", "5")], Some((400, "upgrade_with_body"))),
        upgrade(&[TCP, ("x-piko-upgrade-body", "65537")], Some((413, "upgrade_body_too_large"))),
        // As sent by `docker exec`. Anything after the five bytes belongs to the new protocol, or is discarded.
        Framing { body: Some("hello"), ..upgrade(&[TCP, ("x-piko-upgrade-body", "5")], None) },
        // The body is shorter than announced.
        upgrade(&[TCP, ("x-piko-upgrade-body", "60000")], Some((400, "bad_request"))),
    ]
}

#[tokio::test]
async fn next_request_on_a_pooled_connection_is_intact() {
    let service = Recorder::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let mut victims = 0;
    for method in METHODS {
        for (kind, status) in RESPONSES {
            for framing in framings() {
                let what = format!("{method} {kind} {:?} {:?}", framing.headers, framing.body);
                let path = format!("http://client.example/{kind}/attack");
                let mut request = Request::builder().method(method).uri(path);
                for (name, value) in framing.headers {
                    request = request.header(*name, *value);
                }
                let request = request.body(()).unwrap();
                let response = match framing.open {
                    false => tunnel.request(request, framing.body).await,
                    true => {
                        let (response, mut stream) = tunnel.send(request, false).await;
                        // If these bytes were forwarded, the service would read them as a second request. With a
                        // declared length, h2 itself rejects extra bytes.
                        let length = framing.headers.iter().find(|(name, _)| *name == "content-length");
                        let data = match length {
                            None => Some("GET /ok/smuggled HTTP/1.1\r\n\r\n"),
                            Some((_, "0")) => Some(""),
                            Some(_) => None,
                        };
                        if let Some(body) = framing.body {
                            let _ = stream.send_data(body.into(), false);
                        }
                        if let Some(data) = data {
                            let _ = stream.send_data(data.into(), true);
                        }
                        read(response).await
                    }
                };
                let expected = match (framing.refused, kind, framing.open) {
                    (Some(refused), ..) => refused,
                    (None, "switch", false) => (502, "service_unasked_upgrade"),
                    (None, "switch", true) => (200, ""),
                    _ => (status, ""),
                };
                assert_eq!(response.code(), expected, "{what}: {response:?}");
                let bodyless = method == "HEAD" || status == 204 || status == 304;
                if framing.refused.is_none() && kind != "switch" {
                    assert_eq!(response.body, if bodyless { "" } else { "ok" }, "{what}");
                    assert!(response.complete, "{what}");
                }
                victims += 1;
                let victim = tunnel.get(&format!("/ok/victim-{victims}")).await;
                assert_eq!((victim.status, victim.body.as_str()), (200, "ok"), "after {what}");
                let read = service.requests();
                let (victims_connection, head, body) = read.last().expect("the service received a request");
                assert!(
                    head.starts_with(&format!("GET /ok/victim-{victims} HTTP/1.1\r\n")) && body.is_empty(),
                    "after {what}: {read:?}"
                );
                match (framing.refused, &read[..read.len() - 1]) {
                    (Some(_), []) => {}
                    (None, [(connection, head, body)]) => {
                        assert_eq!(body, framing.body.unwrap_or_default(), "{what}");
                        // A connection is never reused after an upgrade attempt.
                        assert!(!framing.open || connection != victims_connection, "{what}");
                        assert!(!head.contains("expect:") && !head.contains("x-piko"), "{what}: {head}");
                    }
                    other => panic!("{what}: {other:?}"),
                }
            }
        }
    }
}

#[tokio::test]
async fn bytes_after_a_response_reach_no_client() {
    let service = Recorder::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    for _ in 0..20 {
        assert_eq!(tunnel.get("/long/").await.body, "ok");
        let next = tunnel.get("/ok/").await;
        assert_eq!((next.status, next.body.as_str()), (200, "ok"));
    }
}

/// Dropping the continuation line would lose the multipart boundary.
#[tokio::test]
async fn folded_header_is_forwarded_in_full() {
    let service = Recorder::start().await;
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
    let response = tunnel.get("/folded/").await;
    let words: Vec<_> = response.headers["content-type"].to_str().unwrap().split_whitespace().collect();
    assert_eq!((words, response.body.as_str()), (vec!["multipart/mixed;", "boundary=a"], "ok"));
}

#[tokio::test]
async fn each_service_failure_has_its_code() {
    let service = Recorder::start().await;
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let tunnel = Tunnel::open(&[format!("e/{}", service.addr), format!("down/{unused}")]).await;
    for (kind, expected) in [
        ("empty", (502, "service_closed")),
        ("garbage", (502, "service_bad_response")),
        ("tls", (502, "service_speaks_tls")),
        ("http2", (502, "service_speaks_http2")),
        ("icy", (502, "service_bad_response")),
        ("lengths", (502, "service_bad_response")),
        ("gzip", (502, "service_bad_response")),
        ("large", (502, "service_headers_too_large")),
        ("switch", (502, "service_unasked_upgrade")),
        ("colon", (200, "")),
        ("many", (200, "")),
    ] {
        let response = tunnel.get(&format!("/{kind}/")).await;
        assert_eq!(response.code(), expected, "{kind}: {response:?}");
        assert_eq!(tunnel.get("/ok/").await.body, "ok", "after {kind}");
    }
    let down = Request::get("http://x/").header("x-piko-listener", "down").body(()).unwrap();
    assert_eq!(tunnel.request(down, None).await.code(), (502, "service_refused"));
    assert!(!tunnel.get("/short/").await.complete, "truncation is visible to the client");
    // Local replies to HEAD have no body either.
    let head = Request::head("http://x/empty/").body(()).unwrap();
    let response = tunnel.request(head, None).await;
    assert_eq!((response.code(), response.body.as_str()), ((502, "service_closed"), ""));
}

/// Such a head is parsed a second time, but the request must not be sent again.
#[tokio::test]
async fn response_with_many_headers_is_forwarded_without_a_retry() {
    let service = Recorder::start().await;
    for method in ["GET", "HEAD", "POST"] {
        let tunnel = Tunnel::open(&[format!("e/{}", service.addr)]).await;
        let request = Request::builder().method(method).uri("http://x/many/").body(()).unwrap();
        let response = tunnel.request(request, (method == "POST").then_some("body")).await;
        let body = if method == "HEAD" { "" } else { "ok" };
        assert_eq!((response.code(), response.body.as_str()), ((200, ""), body), "{method}");
        assert_eq!(tunnel.get("/ok/").await.body, "ok", "after {method}");
        let requests: Vec<_> = service.requests().into_iter().map(|(_, head, _)| head).collect();
        assert_eq!(requests.iter().filter(|head| head.contains("/many/")).count(), 1, "{requests:?}");
    }
}

/// Node.js and Python TLS servers close the connection on a plaintext request without sending an alert.
#[tokio::test]
async fn tls_service_that_closes_silently_is_detected() {
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tunnel = Tunnel::open(&[format!("e/{}", service.local_addr().unwrap())]).await;
    let serving = async {
        while let Ok((mut stream, _)) = service.accept().await {
            let mut read = [0; 4096];
            let _ = stream.read(&mut read).await;
            if read[0] == 0x16 {
                stream.write_all(b"\x16\x03\x03\x00\x7a").await.unwrap();
            }
        }
    };
    let requesting = async {
        for _ in 0..2 {
            assert_eq!(tunnel.get("/").await.code(), (502, "service_speaks_tls"));
        }
    };
    tokio::select! {
        () = requesting => {}
        () = serving => {}
    }
}

/// The common gRPC mistakes: `http://` for an HTTP/2-only service, and `h2c://` for an HTTP/1.1 one.
#[tokio::test]
async fn http_version_mismatch_is_detected() {
    // The first service sends SETTINGS before any request; the second rejects the HTTP/2 preface.
    for (scheme, early, late, code) in [
        ("http", &b"\0\0\0\x04\0\0\0\0\0"[..], &b""[..], "service_speaks_http2"),
        ("h2c", b"", b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n", "service_speaks_no_http2"),
    ] {
        let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tunnel = Tunnel::open(&[format!("e/{scheme}://{}", service.local_addr().unwrap())]).await;
        let serving = async {
            while let Ok((mut stream, _)) = service.accept().await {
                stream.write_all(early).await.unwrap();
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(late).await;
            }
        };
        tokio::select! {
            response = tunnel.get("/") => assert_eq!(response.code(), (502, code)),
            () = serving => {}
        }
    }
}
