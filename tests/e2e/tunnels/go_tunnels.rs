//! Traffic through Go Piko's wire protocol, its shutdown paths and its bad input.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::go_agent::{DATA, GO_AWAY, GoAgent, PING, SYN, WINDOW_UPDATE, header, upgrade};
use piko_test_support::program::{Node, cluster};
use piko_test_support::service::{Service, pattern};
use piko_test_support::{eventually, within};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::piko;
use crate::plugins::probe::read_until;
use crate::policies::cluster::received;

/// The GoAway code after which Go's client reconnects.
pub(crate) const RECONNECT: Option<u32> = Some(2);

pub(crate) async fn listen(node: &Node, endpoint: &str, service: SocketAddr) -> GoAgent {
    GoAgent::listen(node.upstream, endpoint, "", service).await.unwrap()
}

pub(crate) async fn fetch(node: &Node, endpoint: &str, path: &str) -> HttpResponse {
    get(node.proxy, path, &[("x-piko-endpoint", endpoint)]).await.unwrap()
}

pub(crate) async fn dial(node: &Node, endpoint: &str) -> Result<TcpStream, String> {
    upgrade(node.proxy, &format!("/_piko/v1/tcp/{endpoint}"), "upgrade: piko-tcp\r\n").await
}

/// Sends a request for `app`, and leaves the response unread.
async fn open(node: &Node, path: &str) -> TcpStream {
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: app\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

/// Sends a request to a service that the test plays. Returns the client's connection and the service's.
async fn hold(node: &Node, service: &TcpListener) -> (TcpStream, TcpStream) {
    let client = open(node, "/").await;
    let (mut served, _) = within("the request", service.accept()).await.unwrap();
    read_until(&mut served, "\r\n\r\n").await;
    (client, served)
}

async fn finish((mut client, mut served): (TcpStream, TcpStream)) {
    served.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone").await.unwrap();
    assert!(read_until(&mut client, "done").await.starts_with("HTTP/1.1 200"));
}

pub(crate) async fn logged(node: &Node, text: &str) {
    eventually(&format!("the log has {text:?}"), || async {
        node.program.log().contains(text).then_some(())
    })
    .await;
}

#[tokio::test]
async fn http_websockets_and_events_pass_one_node_or_two() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("go").await;
    let agent = listen(&nodes[0], "%61pp?name=ignored", service.addr).await;
    for _ in 0..10 {
        assert_eq!(received(&fetch(&nodes[0], "app", "/a?b=c").await)["path"], "/a?b=c");
    }
    assert!(agent.opened() < 10, "streams are kept alive");
    nodes[1].routes("app", 200).await;
    let large: Vec<Bytes> = pattern(3 << 20).try_collect().await.unwrap();
    let large = Bytes::from(large.concat());
    for node in &nodes {
        assert!(fetch(node, "app", &format!("/bytes/{}", large.len())).await.body == large);
        let upload = send(node.proxy, "POST", "/upload", &[("x-piko-endpoint", "app")], large.clone()).await;
        assert_eq!(received(&upload.unwrap())["bytes"], large.len());
        let burst = join_all((0..100).map(|_| fetch(node, "app", "/slow/50"))).await;
        assert!(burst.iter().all(|response| response.status == 200));
        let truncated = get(node.proxy, "/broken", &[("x-piko-endpoint", "app")]).await;
        assert!(truncated.is_err(), "{truncated:?}");

        let mut events = open(node, "/sse").await;
        read_until(&mut events, "data: 0").await;
        drop(events);
        eventually("the service sees the client leave", || async {
            (service.streaming() == 0).then_some(())
        })
        .await;

        let headers = "x-piko-endpoint: app\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                       sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
        let stream = upgrade(node.proxy, "/ws", headers).await.unwrap();
        let mut socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
        socket.send(Message::text("hello")).await.unwrap();
        assert_eq!(within("the echo", socket.next()).await.unwrap().unwrap(), Message::text("hello"));
    }
}

#[tokio::test]
async fn a_tcp_service_speaks_first_and_outlives_a_half_close() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _agent = listen(&nodes[0], "ssh", service.local_addr().unwrap()).await;
    for node in &nodes {
        let mut client = eventually("the node routes", || async { dial(node, "ssh").await.ok() }).await;
        let (mut served, _) = within("the connection", service.accept()).await.unwrap();
        served.write_all(b"greeting").await.unwrap();
        read_until(&mut client, "greeting").await;
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        let mut request = String::new();
        let mut response = String::new();
        within("the client's end", served.read_to_string(&mut request)).await.unwrap();
        served.write_all(b"response").await.unwrap();
        drop(served);
        within("the service's end", client.read_to_string(&mut response)).await.unwrap();
        assert_eq!((request.as_str(), response.as_str()), ("request", "response"));
    }
}

#[tokio::test]
async fn a_listener_counts_once_on_every_node() {
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("go").await;
    let _agent = listen(&nodes[0], "app", service.addr).await;
    let owner = nodes[0].id().await;
    let row =
        json!([{ "endpoint": "app", "protocol": "http", "upstreams": 1, "also_tcp": 1, "nodes": [owner] }]);
    for node in &nodes {
        eventually("the endpoint is listed once", || async {
            (node.status("/status/cluster/endpoints").await == row).then_some(())
        })
        .await;
        assert_eq!(
            node.status(&format!("/status/cluster/nodes/{owner}")).await["endpoints"],
            json!({ "app": 1 })
        );
    }
    nodes[0].upstreams(1).await;
    assert_eq!(nodes[0].status("/status/upstream/endpoints").await, json!({ "app": 1 }));
    let tunnels = nodes[0].status("/status/upstream/tunnels").await;
    assert_eq!((&tunnels[0]["endpoints"], &tunnels[0]["transport"]), (&json!(["app"]), &json!("yamux")));
}

#[tokio::test]
async fn go_away_ends_routing_but_not_requests() {
    let nodes = cluster(piko(), 1, &[]).await;
    let other = Service::start("other").await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let leaving = listen(&nodes[0], "app", service.local_addr().unwrap()).await;
    let in_flight = hold(&nodes[0], &service).await;
    let _staying = listen(&nodes[0], "app", other.addr).await;
    leaving.send(header(GO_AWAY, 0, 0, 0));
    nodes[0].upstreams(1).await;
    for _ in 0..10 {
        assert_eq!(received(&fetch(&nodes[0], "app", "/").await)["name"], "other");
    }
    finish(in_flight).await;
    assert_eq!((leaving.closed().await, leaving.opened()), (Some(0), 1));
    logged(&nodes[0], "agent disconnected").await;
    assert_eq!(nodes[0].status("/status/upstream/endpoints").await, json!({ "app": 1 }), "removed once");
}

#[tokio::test]
async fn shutdown_finishes_requests_and_makes_the_agent_reconnect() {
    let mut node = cluster(piko(), 1, &[]).await.remove(0);
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let agent = listen(&node, "app", service.local_addr().unwrap()).await;
    let in_flight = hold(&node, &service).await;
    node.program.signal("TERM");
    logged(&node, "shutting down: no other node").await;
    finish(in_flight).await;
    assert_eq!(agent.closed().await, RECONNECT);
    assert!(node.program.ended("the node exits").await.success());
}

#[tokio::test]
async fn a_tunnel_that_cannot_close_yet_keeps_its_endpoint_online() {
    let mut nodes = cluster(piko(), 2, &[]).await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let agent = listen(&nodes[0], "app", service.local_addr().unwrap()).await;
    eventually("the other node has a route", || async {
        (nodes[1].status("/status/cluster/endpoints").await != json!([])).then_some(())
    })
    .await;
    let first = hold(&nodes[1], &service).await;
    nodes[0].program.signal("TERM");
    logged(&nodes[0], "shutting down: finishing requests").await;
    let second = hold(&nodes[1], &service).await;
    // A request that began during the drain holds the tunnel too.
    finish(first).await;
    let third = hold(&nodes[1], &service).await;

    let other = Service::start("other").await;
    let _preferred = listen(&nodes[1], "app", other.addr).await;
    for _ in 0..10 {
        assert_eq!(received(&fetch(&nodes[1], "app", "/").await)["name"], "other");
    }
    finish(second).await;
    finish(third).await;
    assert_eq!(agent.closed().await, RECONNECT);
    assert!(nodes[0].program.ended("the node exits").await.success());
}

#[tokio::test]
async fn refused_and_lost_requests_are_retried() {
    let nodes = cluster(piko(), 1, &[]).await;
    let other = Service::start("other").await;
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let failing = listen(&nodes[0], "app", service.local_addr().unwrap()).await;
    let (mut client, _served) = hold(&nodes[0], &service).await;
    let _healthy = listen(&nodes[0], "app", other.addr).await;
    drop(failing);
    read_until(&mut client, r#""name":"other""#).await;

    let refusing = listen(&nodes[0], "app", other.addr).await;
    refusing.refuse_streams();
    eventually("a POST meets the refusal", || async {
        let headers = [("x-piko-endpoint", "app")];
        let response = send(nodes[0].proxy, "POST", "/", &headers, "once".into()).await.unwrap();
        assert_eq!(received(&response)["body"], "once");
        (refusing.opened() > 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn bad_input_ends_only_its_own_tunnel() {
    let nodes = cluster(piko(), 1, &[]).await;
    let service = Service::start("go").await;
    let node = &nodes[0];
    let _healthy = listen(&nodes[0], "app", service.addr).await;
    let streams: Vec<u8> = (0..1000).flat_map(|n| header(WINDOW_UPDATE, SYN, 2 * n + 1, 0)).collect();
    for (bytes, reason) in [
        (vec![9; 12], "malformed yamux frame"),
        (header(DATA, 0, 2, u32::MAX), "exceeded the receive window"),
        (header(PING, SYN, 0, 1).repeat(1000), "pings or new streams"),
        (streams, "pings or new streams"),
    ] {
        let agent = listen(node, "bad", service.addr).await;
        agent.send(bytes);
        agent.closed().await;
        logged(node, reason).await;
        node.upstreams(1).await;
        assert_eq!(fetch(node, "app", "/").await.status, 200);
    }
}

#[tokio::test]
async fn a_stalled_client_blocks_no_other_and_is_reset() {
    let nodes = cluster(piko(), 1, &["--tunnel.stall-timeout=1s", "--proxy.http.write-timeout=2s"]).await;
    let service = Service::start("go").await;
    let agent = listen(&nodes[0], "app", service.addr).await;
    let _stalled = open(&nodes[0], &format!("/bytes/{}", 1u64 << 30)).await;
    eventually("the stream is reset", || async {
        assert_eq!(fetch(&nodes[0], "app", "/").await.status, 200);
        (agent.resets() > 0).then_some(())
    })
    .await;
    assert!(service.sent() < 128 << 20, "the service was slowed down: {}", service.sent());
}
