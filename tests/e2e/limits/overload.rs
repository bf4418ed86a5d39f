//! Load shedding: 503 with `Retry-After` above the concurrency limits and during shutdown.

use std::net::SocketAddr;

use bytes::Bytes;
use piko_test_support::client::{get, get_h2, send};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");
const OTHER: (&str, &str) = ("x-piko-endpoint", "other");

async fn start(limits: &[&str]) -> (Node, Program, Service) {
    let node = Node::start(piko(), &[], limits);
    node.ready().await;
    let service = Service::start("one").await;
    let both = format!("my-endpoint/{0},other/{0}", service.addr);
    let agent = agent(piko(), node.upstream, &both, &[]);
    node.routes("my-endpoint", 200).await;
    node.routes("other", 200).await;
    // The client gets its response just before the node finishes the request.
    in_flight(&node, 0).await;
    (node, agent, service)
}

async fn in_flight(node: &Node, count: usize) {
    eventually("the in-flight count matches", || async {
        (node.metric("piko_proxy_requests_in_flight").await == count as f64).then_some(())
    })
    .await;
}

/// Holds a permit until the connection is dropped. A request counts as in flight before it has one, so this asks the service.
async fn hold(node: &Node, service: &Service) -> TcpStream {
    let served = service.served();
    let mut stream = TcpStream::connect(node.proxy).await.unwrap();
    stream.write_all(b"GET /hold HTTP/1.1\r\nhost: a\r\nx-piko-endpoint: my-endpoint\r\n\r\n").await.unwrap();
    eventually("the request reaches the service", || async { (service.served() > served).then_some(()) })
        .await;
    stream
}

#[tokio::test]
async fn full_endpoint_rejects_queue_overflow_without_affecting_others() {
    let limits = [
        "--proxy.limits.per-endpoint=2",
        "--proxy.limits.queue=1",
        // Long enough that no queued request times out.
        "--proxy.limits.queue-timeout=10m",
    ];
    let (node, _agent, service) = start(&limits).await;
    let proxy = node.proxy;
    let held = [hold(&node, &service).await, hold(&node, &service).await];
    // Once one is rejected, the other is in the queue.
    let mut waiting: JoinSet<_> =
        (0..2).map(|_| async move { get(proxy, "/", &[ENDPOINT]).await.unwrap().status }).collect();
    assert_eq!(waiting.join_next().await.unwrap().unwrap(), 503);

    let refused = send(proxy, "POST", "/", &[ENDPOINT], Bytes::from(vec![b'x'; 1000])).await.unwrap();
    assert_eq!((refused.status, refused.header("x-piko-error")), (503, "endpoint_overloaded"));
    assert_eq!(refused.header("retry-after"), "1");
    let url = format!("http://{proxy}/");
    let refused = get_h2(proxy, &url, &[ENDPOINT]).await.unwrap();
    assert_eq!((refused.status, refused.header("x-piko-error")), (503, "endpoint_overloaded"));
    let grpc = get_h2(proxy, &url, &[ENDPOINT, ("content-type", "application/grpc")]).await.unwrap();
    assert_eq!((grpc.status, grpc.header("grpc-status")), (200, "14"));
    assert_eq!(node.metric("piko_proxy_shed_total").await, 4.0);
    assert_eq!(get(proxy, "/", &[OTHER]).await.unwrap().status, 200);

    drop(held);
    assert_eq!(waiting.join_all().await, [200], "the queued request got the freed permit");
    in_flight(&node, 0).await;
    assert_eq!(get(proxy, "/", &[ENDPOINT]).await.unwrap().status, 200);
}

#[tokio::test]
async fn full_node_rejects_requests_after_the_queue_timeout() {
    let limits = ["--proxy.limits.in-flight=1", "--proxy.limits.queue-timeout=50ms"];
    let (node, _agent, service) = start(&limits).await;
    let proxy = node.proxy;
    let held = hold(&node, &service).await;
    let refused = get(proxy, "/", &[OTHER]).await.unwrap();
    assert_eq!((refused.status, refused.header("x-piko-error")), (503, "overloaded"));
    assert_eq!(refused.header("retry-after"), "1");
    drop(held);
    eventually("the permit is released", || async {
        (get(proxy, "/", &[OTHER]).await.ok()?.status == 200).then_some(())
    })
    .await;
}

/// Above the per-tunnel limit, requests go to another agent or are rejected, both locally and when relayed.
#[tokio::test]
async fn full_tunnel_spills_over_or_rejects() {
    let nodes = cluster(piko(), 2, &["--proxy.limits.per-tunnel=2"]).await;
    let [near, far] = &nodes[..] else { unreachable!("there are two") };
    let services = [Service::start("one").await, Service::start("two").await];
    let one_tunnel = ["--connect.tunnels=1"];
    let first = format!("my-endpoint/{0},other/{0}", services[0].addr);
    let _first = agent(piko(), near.upstream, &first, &one_tunnel);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        node.routes("other", 200).await;
    }
    on_tunnel(near, 0).await;
    let proxy = near.proxy;
    let held: Vec<_> =
        (0..2).map(|_| tokio::spawn(async move { get(proxy, "/hold", &[ENDPOINT]).await.is_ok() })).collect();
    on_tunnel(near, 2).await;

    for node in &nodes {
        let refused = get(node.proxy, "/", &[ENDPOINT]).await.unwrap();
        assert_eq!((refused.status, refused.header("x-piko-error")), (503, "tunnel_overloaded"));
        assert_eq!(refused.header("retry-after"), "1");
        let refused = get(node.proxy, "/", &[OTHER]).await.unwrap();
        assert_eq!(refused.status, 503, "the tunnel is full, not the endpoint");
        assert_eq!(node.metric("piko_proxy_shed_total").await, 2.0);
    }

    let second = format!("my-endpoint/{}", services[1].addr);
    let _second = agent(piko(), near.upstream, &second, &one_tunnel);
    near.upstreams(3).await;
    for node in [near, far] {
        for _ in 0..5 {
            let response = send(node.proxy, "POST", "/", &[ENDPOINT], Bytes::from("a")).await.unwrap();
            let seen: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            assert_eq!((response.status, &seen["name"]), (200, &"two".into()));
        }
    }
    for task in &held {
        task.abort();
    }
    eventually("the first agent accepts requests again", || async {
        (get(proxy, "/", &[OTHER]).await.ok()?.status == 200).then_some(())
    })
    .await;
}

/// Waits until `count` requests are in flight on the tunnel of the node's first agent.
async fn on_tunnel(node: &Node, count: u64) {
    eventually("the tunnel's in-flight count matches", || async {
        let agents = get(node.admin, "/status/upstream/agents", &[]).await.ok()?;
        let agents: serde_json::Value = serde_json::from_slice(&agents.body).ok()?;
        (agents[0]["tunnels"][0]["inflight"] == count).then_some(())
    })
    .await;
}

/// Sends a request head and reads the response head, leaving the connection open.
async fn open(proxy: SocketAddr, head: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(proxy).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.windows(4).any(|end| end == b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    (stream, String::from_utf8(response).unwrap())
}

/// They may be idle for days.
#[tokio::test]
async fn open_websockets_and_event_streams_hold_no_permit() {
    let (node, _agent, service) = start(&["--proxy.limits.per-endpoint=1", "--proxy.limits.queue=0"]).await;
    let head = |path: &str, more: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: a\r\nx-piko-endpoint: my-endpoint\r\n{more}\r\n")
    };
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                   sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let (_socket, response) = open(node.proxy, &head("/ws", upgrade)).await;
    assert!(response.starts_with("HTTP/1.1 101"), "{response}");
    let (_events, response) = open(node.proxy, &head("/sse", "")).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    in_flight(&node, 2).await;
    assert_eq!(get(node.proxy, "/", &[ENDPOINT]).await.unwrap().status, 200);
    in_flight(&node, 2).await;
    let _held = hold(&node, &service).await;
    assert_eq!(
        get(node.proxy, "/", &[ENDPOINT]).await.unwrap().status,
        503,
        "an ordinary request holds a permit"
    );
}

/// Otherwise it would hold its permit forever, as would a gRPC call whose service has not responded yet.
#[tokio::test]
async fn pending_event_stream_releases_its_permit() {
    let limits = ["--proxy.limits.per-endpoint=1", "--proxy.limits.queue=0", "--proxy.timeout=100ms"];
    let (node, _agent, service) = start(&limits).await;
    let proxy = node.proxy;
    let served = service.served();
    let events = [ENDPOINT, ("accept", "text/event-stream")];
    let silent = tokio::spawn(async move { get(proxy, "/hold", &events).await.is_ok() });
    eventually("the request reaches the service", || async { (service.served() > served).then_some(()) })
        .await;
    eventually("the permit is released", || async {
        (get(proxy, "/", &[ENDPOINT]).await.unwrap().status == 200).then_some(())
    })
    .await;
    assert!(!silent.is_finished(), "the request is still open");
    silent.abort();
}

#[tokio::test]
async fn draining_node_returns_503_for_disconnected_endpoints() {
    let (node, agent, _service) = start(&["--shutdown-delay=10m"]).await;
    drop(agent);
    node.upstreams(0).await;
    node.program.signal("TERM");
    eventually("the node reports draining", || async {
        let response = get(node.proxy, "/", &[ENDPOINT]).await.ok()?;
        (response.header("x-piko-error") == "draining").then_some(response)
    })
    .await;
    let refused = get(node.proxy, "/", &[ENDPOINT]).await.unwrap();
    assert_eq!((refused.status, refused.header("retry-after")), (503, "1"));
    let unknown = get(node.proxy, "/", &[("x-piko-endpoint", "never-there")]).await.unwrap();
    assert_eq!((unknown.status, unknown.header("x-piko-error")), (502, "endpoint_unknown"));
}

/// When the grace period ends, the client gets an error response, or a reset if the response has started.
#[tokio::test]
async fn requests_that_outlast_the_grace_period_are_rejected_or_reset() {
    let (node, _agent, _service) = start(&["--grace-period=2s"]).await;
    let proxy = node.proxy;
    let pending = tokio::spawn(async move { get(proxy, "/hold", &[ENDPOINT]).await.unwrap() });
    let stream = TcpStream::connect(proxy).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let request =
        http::Request::get(format!("http://{proxy}/sse")).header(ENDPOINT.0, ENDPOINT.1).body(()).unwrap();
    let (response, _) = sender.ready().await.unwrap().send_request(request, true).unwrap();
    let mut events = response.await.unwrap().into_body();
    in_flight(&node, 2).await;

    node.program.signal("TERM");
    let reset = loop {
        match events.data().await {
            Some(Ok(data)) => events.flow_control().release_capacity(data.len()).unwrap(),
            Some(Err(reset)) => break reset,
            None => panic!("an aborted stream looks complete"),
        }
    };
    assert_eq!(reset.reason(), Some(h2::Reason::CANCEL), "{reset}");
    let refused = pending.await.unwrap();
    assert_eq!((refused.status, refused.header("x-piko-error")), (503, "draining"));
}
