//! Regression tests for pitfalls in dependencies (Pingora, h2, hyper).

use bytes::Bytes;
use futures_util::future::join_all;
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::TokioIo;
use piko_test_support::client::{get, raw};
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use piko_test_support::within;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

async fn path() -> (Node, Service, Program) {
    let node = Node::start(piko(), &[], &["--proxy.access-log.disable=true"]);
    let service = Service::start("one").await;
    node.ready().await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let agent = agent(piko(), node.upstream, &endpoint, &["--access-log.disable=true"]);
    node.routes("my-endpoint", 200).await;
    (node, service, agent)
}

/// Asserts that the agent never reconnected.
fn assert_same_tunnel(agent: &Program) {
    let log = agent.log();
    assert_eq!(log.matches("\"connected\"").count(), 1, "{log}");
    assert!(!log.contains("disconnected"), "{log}");
}

/// Pingora's custom forwarding path can mistake a fast client's next request for more of the previous body.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_keep_alive_clients_are_not_disconnected() {
    let (node, _service, agent) = path().await;
    let proxy = node.proxy;
    let clients = (0..16).map(|_| {
        tokio::spawn(async move {
            let stream = TcpStream::connect(proxy).await.unwrap();
            stream.set_nodelay(true).unwrap();
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
            let connection = tokio::spawn(connection);
            for n in 0..200 {
                let request = Request::get("/bytes/10").header("host", "x").header(ENDPOINT.0, ENDPOINT.1);
                let request = request.body(Empty::<Bytes>::new()).unwrap();
                within("the connection", sender.ready()).await.unwrap();
                let response = within("a response", sender.send_request(request))
                    .await
                    .unwrap_or_else(|e| panic!("request {n}: {e}"));
                assert_eq!(response.status(), 200);
                within("its body", response.into_body().collect()).await.unwrap();
            }
            connection.abort();
        })
    });
    for client in join_all(clients).await {
        client.unwrap();
    }
    assert_same_tunnel(&agent);
}

/// h2's rapid reset protection can close the tunnel when many clients disconnect at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mass_client_disconnects_do_not_close_the_tunnel() {
    let (node, _service, agent) = path().await;
    let proxy = node.proxy;
    for _ in 0..20 {
        let open = join_all((0..100).map(|_| async move {
            let mut stream = TcpStream::connect(proxy).await.unwrap();
            let request =
                format!("GET /slow/60000 HTTP/1.1\r\nHost: x\r\n{}: {}\r\n\r\n", ENDPOINT.0, ENDPOINT.1);
            stream.write_all(request.as_bytes()).await.unwrap();
            stream
        }))
        .await;
        node.routes("my-endpoint", 200).await;
        drop(open);
    }
    node.routes("my-endpoint", 200).await;
    assert_same_tunnel(&agent);
}

/// h2 treats a header block far above its limit as a connection error, not a stream error.
#[tokio::test]
async fn oversized_headers_are_rejected_without_closing_the_tunnel() {
    let (node, _service, agent) = path().await;
    let large = "x".repeat(200 << 10);
    let response = get(node.proxy, "/", &[ENDPOINT, ("x-large", &large)]).await.unwrap();
    assert_eq!((response.status, response.header("x-piko-error")), (431, "headers_too_large"));
    let response = get(node.proxy, "/huge-headers", &[ENDPOINT]).await.unwrap();
    assert_eq!((response.status, response.header("x-piko-error")), (502, "service_headers_too_large"));
    let fits = "x".repeat(60 << 10);
    let response = get(node.proxy, "/", &[ENDPOINT, ("x-large", &fits)]).await.unwrap();
    assert_eq!(response.status, 200);
    assert_same_tunnel(&agent);
}

/// More headers than Pingora can parse.
#[tokio::test]
async fn ten_thousand_headers_are_rejected() {
    let (node, _service, agent) = path().await;
    let many: String = (0..10_000).map(|n| format!("x-{n}: 1\r\n")).collect();
    let request = format!("GET / HTTP/1.1\r\nHost: x\r\n{}: {}\r\n{many}\r\n", ENDPOINT.0, ENDPOINT.1);
    let response = raw(node.proxy, request.as_bytes()).await.unwrap();
    assert!(
        response.starts_with("HTTP/1.1 431 ") && response.contains("headers_too_large"),
        "{response:.80}"
    );
    node.routes("my-endpoint", 200).await;
    assert_same_tunnel(&agent);
}

/// Pingora accepts HTTP/1.1 without `Host`.
#[tokio::test]
async fn http_1_1_without_host_is_rejected() {
    let (node, _service, _agent) = path().await;
    let request = format!("GET / HTTP/1.1\r\n{}: {}\r\n\r\n", ENDPOINT.0, ENDPOINT.1);
    let response = raw(node.proxy, request.as_bytes()).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("invalid_host"), "{response}");
    for host in ["a b", "user@host", "a/b", "\u{1}"] {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n{}: {}\r\n\r\n", ENDPOINT.0, ENDPOINT.1);
        let response = raw(node.proxy, request.as_bytes()).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 400 "), "{host:?}: {response}");
    }
}

/// The service's TCP close must reach the client, which waits for it (RFC 6455, section 7.1.1).
#[tokio::test]
async fn a_websocket_closed_by_its_service_is_closed_for_the_client() {
    let (node, _service, _agent) = path().await;
    crate::cli::walkthrough::websocket_echoes(node.proxy, "my-endpoint").await;
    // A response other than 101 is forwarded unchanged.
    let upgrade = [ENDPOINT, ("connection", "upgrade"), ("upgrade", "websocket")];
    let refused = get(node.proxy, "/other", &upgrade).await.unwrap();
    assert_eq!((refused.status, refused.text().as_str()), (403, "forbidden"));
}

/// See RFC 9112, section 9.3.2.
#[tokio::test]
async fn pipelined_responses_arrive_in_order() {
    let (node, _service, _agent) = path().await;
    let one = |path: &str, more: &str| {
        format!("GET {path} HTTP/1.1\r\nHost: x\r\n{}: {}\r\n{more}\r\n", ENDPOINT.0, ENDPOINT.1)
    };
    let all = one("/bytes/7", "") + &one("/slow/100", "") + &one("/bytes/5", "Connection: close\r\n");
    let response = within("all three", raw(node.proxy, all.as_bytes())).await.unwrap();
    // The second response is chunked.
    let bodies = ["\r\n\r\n\0\0\0\0\0\0\0", "\r\n\r\n3\r\none\r\n0\r\n\r\n", "\r\n\r\n\0\0\0\0\0"];
    let responses: Vec<_> = response.split("HTTP/1.1 ").skip(1).collect();
    assert_eq!(responses.len(), bodies.len(), "{response}");
    for (one, body) in responses.iter().zip(bodies) {
        assert!(one.starts_with("200 ") && one.ends_with(body), "{one:?} of {response}");
    }
}
