//! Edge behavior: trusted proxies, timeouts, and error responses for each kind of client.

use std::time::Instant;

use bytes::Bytes;
use http::Request;
use piko_test_support::client::{HttpResponse, get, get_h2, raw, send, send_h2};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");
const URL: &str = "http://shop.example:8443";

async fn setup(more: &[&str]) -> (Node, Service, Program) {
    let node = Node::start(piko(), &[], more);
    node.ready().await;
    let service = Service::start("one").await;
    let agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    (node, service, agent)
}

/// Starts a node with a configuration file, because maps cannot be set by flag.
fn node_with(file: &str) -> (Node, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().join("server.yaml");
    std::fs::write(&at, file).unwrap();
    (Node::start(piko(), &[], &[&format!("--config.path={}", at.display())]), dir)
}

fn echoed_headers(response: &HttpResponse) -> serde_json::Value {
    serde_json::from_slice::<serde_json::Value>(&response.body).unwrap()["headers"].clone()
}

/// Services trust these headers for links, rate limits and access control.
#[tokio::test]
async fn untrusted_forwarding_headers_are_replaced() {
    let (node, _service, _agent) = setup(&["--proxy.trusted-proxies=203.0.113.0/24"]).await;
    let spoofed = [
        ENDPOINT,
        ("x-forwarded-for", "6.6.6.6"),
        ("x-forwarded-host", "bank.example"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-port", "1"),
        ("x-forwarded-prefix", "/admin"),
        ("x-real-ip", "6.6.6.6"),
        ("forwarded", "for=6.6.6.6;host=bank.example;proto=https"),
    ];
    let with_host = [&spoofed[..], &[("host", "shop.example:8443")]].concat();
    let http1 = get(node.proxy, "/", &with_host).await.unwrap();
    let http2 = get_h2(node.proxy, &format!("{URL}/"), &spoofed).await.unwrap();
    for echoed_headers in [echoed_headers(&http1), echoed_headers(&http2)] {
        let one = |name: &str| echoed_headers[name].clone();
        assert_eq!(one("x-forwarded-for"), serde_json::json!(["127.0.0.1"]), "{echoed_headers}");
        assert_eq!(one("x-forwarded-host"), serde_json::json!(["shop.example:8443"]));
        assert_eq!(one("x-forwarded-proto"), serde_json::json!(["http"]));
        assert_eq!(one("x-forwarded-port"), serde_json::json!(["8443"]));
        assert_eq!(one("x-forwarded-prefix"), serde_json::Value::Null);
        assert_eq!(one("x-real-ip"), serde_json::json!(["127.0.0.1"]));
        let own = "for=127.0.0.1;host=\"shop.example:8443\";proto=http";
        assert_eq!(one("forwarded"), serde_json::json!([own]));
    }
    let portless = get(node.proxy, "/", &[&spoofed[..], &[("host", "shop.example")]].concat()).await.unwrap();
    assert_eq!(echoed_headers(&portless)["forwarded"][0], "for=127.0.0.1;host=shop.example;proto=http");
    eventually("the log has the connection's address", || async {
        node.program.log().contains("\"client\":\"127.0.0.1:").then_some(())
    })
    .await;
}

/// Loopback is trusted by default, for both local and relayed requests.
#[tokio::test]
async fn trusted_forwarding_headers_are_kept_and_logged() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        let forwarded = [
            ENDPOINT,
            ("x-forwarded-for", "198.51.100.7"),
            ("x-forwarded-proto", "https"),
            ("x-real-ip", "1.2.3.4"),
        ];
        for response in [
            get(node.proxy, "/", &forwarded).await.unwrap(),
            get_h2(node.proxy, URL, &forwarded).await.unwrap(),
        ] {
            let echoed_headers = echoed_headers(&response);
            assert_eq!(
                echoed_headers["x-forwarded-for"],
                serde_json::json!(["198.51.100.7, 127.0.0.1"]),
                "{echoed_headers}"
            );
            assert_eq!(echoed_headers["x-forwarded-proto"], serde_json::json!(["https"]));
            assert_eq!(echoed_headers["x-real-ip"], serde_json::json!(["198.51.100.7"]));
            assert_eq!(echoed_headers["forwarded"], serde_json::Value::Null);
        }
        eventually("the log has the client", || async {
            node.program.log().contains("\"client\":\"198.51.100.7\"").then_some(())
        })
        .await;
    }
}

/// A service may delay its response head until the first event. That must not cause a 504.
#[tokio::test]
async fn event_streams_are_exempt_from_the_timeout() {
    let (node, _service, _agent) = setup(&["--proxy.timeout=300ms"]).await;
    let events = [ENDPOINT, ("accept", "text/event-stream")];
    assert_eq!(get(node.proxy, "/slow/1500", &events).await.unwrap().text(), "one");
    let url = format!("{URL}/slow/1500");
    assert_eq!(get_h2(node.proxy, &url, &events).await.unwrap().text(), "one");
    // The agent has its own timeout, with the same exemptions.
    let service = Service::start("two").await;
    let _short = agent(piko(), node.upstream, &format!("short/{}", service.addr), &["--timeout=300ms"]);
    node.routes("short", 200).await;
    let short = [("x-piko-endpoint", "short"), ("accept", "text/event-stream")];
    assert_eq!(get(node.proxy, "/slow/1500", &short).await.unwrap().text(), "two");
    for timed_out in [
        get(node.proxy, "/hold", &[ENDPOINT]).await,
        get_h2(node.proxy, &format!("{URL}/hold"), &[ENDPOINT]).await,
    ] {
        let timed_out = timed_out.unwrap();
        assert_eq!((timed_out.status, timed_out.header("x-piko-error")), (504, "upstream_timeout"));
    }
}

#[tokio::test]
async fn endpoint_can_override_the_timeout() {
    let file = "proxy:\n  timeout: 300ms\n  endpoints:\n    my-endpoint: {timeout: 20s}\n";
    let (node, _dir) = node_with(file);
    let service = Service::start("one").await;
    let endpoints = format!("my-endpoint/{0},other/{0}", service.addr);
    let _agent = agent(piko(), node.upstream, &endpoints, &[]);
    for endpoint in ["my-endpoint", "other"] {
        node.routes(endpoint, 200).await;
    }
    assert_eq!(get(node.proxy, "/slow/1500", &[ENDPOINT]).await.unwrap().status, 200);
    let other = get(node.proxy, "/slow/1500", &[("x-piko-endpoint", "other")]).await.unwrap();
    assert_eq!(other.status, 504);
}

async fn call(node: &Node, endpoint: &str, timeout: Option<&str>) -> HttpResponse {
    let mut request = Request::post(format!("http://{endpoint}.example/hold"))
        .header("te", "trailers")
        .header("content-type", "application/grpc+proto");
    if let Some(timeout) = timeout {
        request = request.header("grpc-timeout", timeout);
    }
    let message = Some(Bytes::from_static(b"\0\0\0\0\0"));
    send_h2(node.proxy, request.body(()).unwrap(), message).await.unwrap()
}

/// gRPC clients read `grpc-status`, and report a JSON 502 as "unknown".
#[tokio::test]
async fn node_and_agent_errors_map_to_grpc_statuses() {
    let nodes = cluster(piko(), 2, &["--proxy.timeout=20s"]).await;
    let service = Service::start("one").await;
    let down = piko_test_support::free_addr();
    let endpoints = format!("down/{down},hold/{}", service.addr);
    let _agent = agent(piko(), nodes[0].upstream, &endpoints, &[]);
    for node in &nodes {
        node.routes("hold", 200).await;
        node.routes("down", 502).await;
        for (endpoint, timeout, code, error) in [
            ("nobody", None, "14", "endpoint_unknown"),
            ("down", None, "14", "service_refused"),
            // Either the node's or the agent's timeout fires, as both have the same deadline.
            ("hold", Some("200m"), "4", "_timeout"),
        ] {
            let response = call(node, endpoint, timeout).await;
            assert_eq!((response.status, response.header("grpc-status")), (200, code), "{response:?}");
            assert!(response.header("x-piko-error").ends_with(error), "{response:?}");
            assert!(!response.header("grpc-message").is_empty() && response.body.is_empty(), "{response:?}");
            assert_eq!(response.header("content-type"), "application/grpc+proto");
        }
        // gRPC-Web uses HTTP/1.1. Other content types get JSON.
        let headers = |kind| [("x-piko-endpoint", "nobody"), ("content-type", kind)];
        let web =
            send(node.proxy, "POST", "/", &headers("application/grpc-web"), Bytes::new()).await.unwrap();
        assert_eq!((web.status, web.header("grpc-status"), web.body.len()), (200, "14", 0));
        let json = send(node.proxy, "POST", "/", &headers("application/json"), Bytes::new()).await.unwrap();
        assert_eq!((json.status, json.header("grpc-status")), (502, ""));
    }
}

/// Otherwise one client with a tiny deadline could get an upstream ejected for everyone.
#[tokio::test]
async fn short_grpc_deadline_does_not_eject_the_upstream() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("hold/{}", service.addr), &[]);
    for node in &nodes {
        node.routes("hold", 200).await;
        for _ in 0..6 {
            let response = call(node, "hold", Some("20m")).await;
            assert_eq!(
                (response.header("grpc-status"), response.header("x-piko-error")),
                ("4", "upstream_timeout")
            );
        }
        assert_eq!(nodes[0].metric("piko_upstreams_ejections_total").await, 0.0);
        let response = get(node.proxy, "/", &[("x-piko-endpoint", "hold")]).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
}

#[tokio::test]
async fn grpc_call_without_a_token_is_unauthenticated() {
    let key = "--proxy.auth.hmac-secret-key=a-secret-key-of-at-least-32-bytes";
    let node = Node::start(piko(), &[], &[key]);
    node.ready().await;
    let response = call(&node, "hold", None).await;
    assert_eq!((response.status, response.header("grpc-status")), (200, "16"), "{response:?}");
}

/// A client disconnect is neither counted as a bad request nor logged as an error.
#[tokio::test]
async fn client_disconnects_are_counted_and_not_logged_as_errors() {
    let (node, _service, _agent) = setup(&[]).await;
    let started = Instant::now();
    // Disconnect before the response (HTTP/1.1 and HTTP/2), and in the middle of an upload.
    for body in ["GET /hold HTTP/1.1\r\n", "POST /upload HTTP/1.1\r\ncontent-length: 10\r\n"] {
        let mut stream = TcpStream::connect(node.proxy).await.unwrap();
        let head = format!("{body}host: x\r\n{}: {}\r\n\r\nabc", ENDPOINT.0, ENDPOINT.1);
        stream
            .write_all(&head.as_bytes()[..head.len() - if body.starts_with("GET") { 3 } else { 0 }])
            .await
            .unwrap();
        eventually("the request is in flight", || async {
            (node.metric("piko_proxy_requests_in_flight").await == 1.0).then_some(())
        })
        .await;
        stream.set_zero_linger().unwrap();
        drop(stream);
        eventually("the request has ended", || async {
            (node.metric("piko_proxy_requests_in_flight").await == 0.0).then_some(())
        })
        .await;
    }
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::get(format!("{URL}/hold")).header(ENDPOINT.0, ENDPOINT.1).body(()).unwrap();
    let (response, _) = client.send_request(request, true).unwrap();
    eventually("the request is in flight", || async {
        (node.metric("piko_proxy_requests_in_flight").await == 1.0).then_some(())
    })
    .await;
    drop((response, client, connection));
    eventually("three disconnects are counted", || async {
        let left = node.metric("piko_proxy_errors_total{code=\"client_closed\"}").await;
        (left == 3.0).then_some(())
    })
    .await;
    assert_eq!(node.metric("piko_proxy_errors_total{code=\"bad_request\"}").await, 0.0);
    // A malformed request head.
    let broken = raw(node.proxy, b"nonsense\r\n\r\n").await.unwrap();
    assert!(broken.starts_with("HTTP/1.1 400"), "{broken}");
    let whole = || async { Some(node.program.log()).filter(|log| log.contains("\"status\":400")) };
    let log = eventually("the last request is logged", whole).await;
    assert!(
        log.matches("\"status\":499").count() == 3 && log.contains("\"error\":\"client_closed\""),
        "{log}"
    );
    for level in ["ERROR", "WARN"] {
        assert!(!log.contains(level), "{:?}: {log}", started.elapsed());
    }
}
