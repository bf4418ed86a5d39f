//! Graceful shutdown: SIGTERM to a node, or to one of two agents, loses no request under load.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use futures_util::StreamExt as _;
use piko_test_support::client::{get, raw, send};
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, require, within};
use tokio_tungstenite::tungstenite::Message;
use tokio_util::task::AbortOnDropHandle;

use crate::limits::load::Load;
use crate::piko;

#[tokio::test]
async fn sigterm_to_one_of_two_agents_loses_nothing() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _stays = agent(piko(), node.upstream, &endpoint, &[]);
    let mut stopping = agent(piko(), node.upstream, &endpoint, &[]);
    node.upstreams(2).await;
    let proxy = node.proxy;
    let load = Load::start(16, move || proxy);
    load.more(200).await;
    stopping.signal("TERM");
    assert!(stopping.ended("the agent stops").await.success(), "{}", stopping.log());
    load.more(200).await;
    load.assert_nothing_failed().await;
}

#[tokio::test]
async fn sigterm_to_the_only_agent_while_its_successor_starts_loses_nothing() {
    let node = Node::start(piko(), &[], &["--proxy.endpoint-grace=20s"]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let mut stopping = agent(piko(), node.upstream, &endpoint, &[]);
    node.routes("my-endpoint", 200).await;
    let proxy = node.proxy;
    let load = Load::start(8, move || proxy);
    load.more(100).await;
    stopping.signal("TERM");
    assert!(stopping.ended("the agent stops").await.success());
    let _successor = agent(piko(), node.upstream, &endpoint, &[]);
    load.more(100).await;
    load.assert_nothing_failed().await;
}

/// A webhook endpoint gets a request every few minutes, and the next one may arrive while its agent reconnects.
#[tokio::test]
async fn request_to_an_idle_endpoint_waits_for_a_reconnecting_agent() {
    let node = Node::start(piko(), &[], &["--proxy.endpoint-grace=20s"]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let mut stopping = agent(piko(), node.upstream, &endpoint, &[]);
    node.upstreams(1).await;
    stopping.signal("TERM");
    assert!(stopping.ended("the agent stops").await.success());
    node.upstreams(0).await;
    let (response, _successor) =
        tokio::join!(get(node.proxy, "/", &[("x-piko-endpoint", "my-endpoint")]), async {
            agent(piko(), node.upstream, &endpoint, &[])
        });
    assert_eq!(response.unwrap().status, 200);
}

/// The connection closes after the response. Without `Connection: close`, the client's next request would be lost.
#[tokio::test]
async fn in_flight_response_gets_connection_close_on_shutdown() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let proxy = node.proxy;
    let pending = tokio::spawn(async move {
        raw(proxy, b"GET /slow/1500 HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: my-endpoint\r\n\r\n").await
    });
    eventually("the request is under way", || async {
        (node.metric("piko_proxy_requests_in_flight").await == 1.0).then_some(())
    })
    .await;
    node.program.signal("TERM");
    let response = pending.await.unwrap().unwrap();
    assert!(
        response.starts_with("HTTP/1.1 200 ") && response.contains("Connection: close\r\n"),
        "{response}"
    );
}

/// Restarts the nodes in turn, ten times, while clients use the others. Agents connect through NGINX.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restarts_of_three_nodes_lose_nothing() {
    require!("nginx");
    let mut nodes = cluster(piko(), 3, &["--shutdown-delay=200ms"]).await;
    // Each node joins all the others, or the first would restart as a separate cluster.
    let gossip: Vec<_> = nodes.iter().map(|node| node.gossip).collect();
    for node in &mut nodes {
        node.join_next(&gossip);
    }
    let conf = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/demo/config/nginx.conf");
    let nginx = piko_test_support::nginx::Nginx::start(&conf, &nodes).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agents = [(); 2].map(|()| agent(piko(), nginx.upstream, &endpoint, &[]));
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    // Acts like a load balancer that honors /ready: it skips the node that is shutting down.
    let draining = Arc::new(AtomicUsize::new(usize::MAX));
    let skip = draining.clone();
    let turn = AtomicUsize::new(0);
    let proxies: Vec<_> = nodes.iter().map(|node| node.proxy).collect();
    let load = Load::start(8, move || {
        loop {
            let n = turn.fetch_add(1, SeqCst) % 3;
            if n != skip.load(SeqCst) {
                return proxies[n];
            }
        }
    });
    for round in 0..10 {
        let n = round % 3;
        load.more(50).await;
        nodes[n].program.signal("TERM");
        eventually("the node is not ready", || async {
            let response = get(nodes[n].admin, "/ready", &[]).await;
            (!response.is_ok_and(|response| response.status == 200)).then_some(())
        })
        .await;
        draining.store(n, SeqCst);
        assert!(nodes[n].program.ended("the node stops").await.success(), "{}", nodes[n].program.log());
        load.more(50).await;
        nodes[n].restart();
        nodes[n].ready().await;
        nodes[n].routes("my-endpoint", 200).await;
        draining.store(usize::MAX, SeqCst);
    }
    load.assert_nothing_failed().await;
}

/// A node's leave message may overtake the end of its last response. Freezing the receiver queues up both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_response_of_a_departing_node_is_delivered() {
    let mut nodes = cluster(piko(), 2, &["--grace-period=2s"]).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agent = agent(piko(), nodes[1].upstream, &endpoint, &["--connect.tunnels=1"]);
    nodes[0].routes("my-endpoint", 200).await;
    let proxy = nodes[0].proxy;
    // A POST is never retried.
    let pending = tokio::spawn(async move {
        send(proxy, "POST", "/slow/700", &[("x-piko-endpoint", "my-endpoint")], Bytes::new()).await
    });
    eventually("the request is under way", || async {
        (nodes[0].metric("piko_proxy_requests_in_flight").await == 1.0).then_some(())
    })
    .await;
    nodes[1].program.signal("TERM");
    nodes[0].program.signal("STOP");
    assert!(nodes[1].program.ended("the node stops").await.success());
    nodes[0].program.signal("CONT");
    let response = pending.await.unwrap().unwrap();
    assert_eq!((response.status, response.text()), (200, "one".into()), "{}", nodes[0].program.log());
}

#[tokio::test]
async fn stopped_nodes_endpoints_are_removed_while_the_agent_runs() {
    let mut nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let agent = agent(piko(), nodes[1].upstream, &endpoint, &[]);
    nodes[0].routes("my-endpoint", 200).await;
    nodes[1].program.signal("TERM");
    assert!(nodes[1].program.ended("the node stops").await.success());
    nodes[0].routes("my-endpoint", 502).await;
    assert!(agent.log().contains("connected"));
}

#[tokio::test]
async fn node_exits_with_0_whether_configured_by_flag_or_file() {
    let admin = piko_test_support::free_addr();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    std::fs::write(&file, format!("admin:\n  bind_addr: {admin}\n")).unwrap();
    let file = format!("--config.path={}", file.display());
    let flag = format!("--admin.bind-addr={admin}");
    for given in [flag, file] {
        let any = ["proxy", "upstream", "cluster.gossip", "cluster.peer"];
        let mut args = vec!["server".to_owned(), given];
        args.extend(any.iter().map(|port| format!("--{port}.bind-addr=127.0.0.1:0")));
        let mut node = piko_test_support::program::Program::start(piko(), &args);
        eventually("the node is ready", || async {
            get(admin, "/ready", &[]).await.ok().filter(|response| response.status == 200)
        })
        .await;
        node.signal("TERM");
        assert_eq!(node.ended("the node stops").await.code(), Some(0));
    }
}

/// Before it closes its port, a draining node moves clients away by closing each connection after a response.
#[tokio::test]
async fn draining_node_closes_keep_alive_connections() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let node = Node::start(piko(), &[], &["--shutdown-delay=20s"]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let mut stream = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    let mut exchange = async || {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: my-endpoint.x\r\n\r\n").await.unwrap();
        let mut response = Vec::new();
        // The response is chunked, so read up to the last chunk.
        while !response.ends_with(b"\r\n0\r\n\r\n") {
            assert!(stream.read_buf(&mut response).await.unwrap() > 0, "the connection ended early");
        }
        String::from_utf8_lossy(&response).to_lowercase()
    };
    let before = exchange().await;
    assert!(before.starts_with("http/1.1 200") && !before.contains("connection: close"), "{before}");
    let http2 = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    let (mut http2, streams) = h2::client::handshake(http2).await.unwrap();
    let streams = AbortOnDropHandle::new(tokio::spawn(streams));
    let request = http::Request::get("http://my-endpoint.x/").body(()).unwrap();
    let (response, _) = http2.send_request(request, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
    node.program.signal("TERM");
    eventually("the node reports not ready", || async {
        let response = get(node.admin, "/ready", &[]).await.ok()?;
        (response.status == 503).then_some(())
    })
    .await;
    let draining = exchange().await;
    assert!(draining.starts_with("http/1.1 200") && draining.contains("connection: close"), "{draining}");
    drop(http2);
    within("GOAWAY ends the connection", streams).await.unwrap().unwrap();
}

/// A long-lived stream keeps its agent on a draining node. The node must still stop accepting requests early, rather
/// than abort them when the grace period ends. The stream gets the whole grace period, then a close frame.
#[tokio::test]
async fn long_stream_does_not_keep_the_port_open_and_gets_a_close_frame() {
    use futures_util::SinkExt as _;
    let nodes = cluster(piko(), 2, &["--grace-period=8s"]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    nodes[0].routes("my-endpoint", 200).await;
    let mut socket = websocket(nodes[0].proxy).await;

    nodes[0].program.signal("TERM");
    eventually("the proxy port is closed", || async {
        tokio::net::TcpStream::connect(nodes[0].proxy).await.is_err().then_some(())
    })
    .await;
    socket.send(Message::text("still here")).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::text("still here"));
    assert_eq!(close_code(&mut socket).await, 1001);
}

/// The client's node stays up, while the agent's node shuts down or is killed.
#[tokio::test]
async fn relayed_websocket_gets_a_close_frame_when_the_peer_exits() {
    for signal in ["TERM", "KILL"] {
        let nodes = cluster(piko(), 2, &["--grace-period=1s"]).await;
        let service = Service::start("one").await;
        let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
        nodes[1].routes("my-endpoint", 200).await;
        let mut socket = websocket(nodes[1].proxy).await;
        nodes[0].program.signal(signal);
        assert_eq!(close_code(&mut socket).await, 1001, "{signal}");
    }
}

#[tokio::test]
async fn idle_streams_do_not_delay_nodes_that_stop_together() {
    let mut nodes = cluster(piko(), 2, &["--grace-period=10m"]).await;
    let service = Service::start("one").await;
    let mut open = Vec::new();
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        open.push(websocket(node.proxy).await);
    }
    for node in nodes.iter() {
        node.program.signal("TERM");
    }
    for node in &mut nodes {
        assert!(node.program.ended("the node stops").await.success());
    }
}

#[tokio::test]
async fn idle_link_of_a_frozen_peer_does_not_delay_shutdown() {
    let mut nodes = cluster(piko(), 2, &["--grace-period=10m"]).await;
    eventually("there is a link", || async {
        (nodes[1].metric("piko_cluster_links").await == 1.0).then_some(())
    })
    .await;
    nodes[1].program.signal("STOP");
    nodes[0].program.signal("TERM");
    assert!(nodes[0].program.ended("the node stops").await.success());
}

type Socket = tokio_tungstenite::WebSocketStream<tokio::net::TcpStream>;

/// Opens an echo WebSocket.
pub(super) async fn websocket(proxy: SocketAddr) -> Socket {
    use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
    let mut request = format!("ws://{proxy}/ws").into_client_request().unwrap();
    request.headers_mut().insert("x-piko-endpoint", "my-endpoint".parse().unwrap());
    let stream = tokio::net::TcpStream::connect(proxy).await.unwrap();
    tokio_tungstenite::client_async(request, stream).await.unwrap().0
}

/// Reads the close frame and returns its code.
pub(super) async fn close_code(socket: &mut Socket) -> u16 {
    let Some(Ok(Message::Close(Some(frame)))) = socket.next().await else {
        panic!("the stream ended without a close frame")
    };
    frame.code.into()
}

/// Connections without a request in flight are closed as soon as shutdown starts.
#[tokio::test]
async fn idle_and_silent_clients_do_not_delay_shutdown() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let mut idle = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    idle.write_all(b"GET / HTTP/1.1\r\nHost: nobody.x.y\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"}\n") {
        assert!(idle.read_buf(&mut response).await.unwrap() > 0, "the connection ended early");
    }
    let silent = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    node.program.signal("TERM");
    for mut stream in [idle, silent] {
        assert_eq!(stream.read(&mut [0; 9]).await.unwrap(), 0);
    }
    assert!(node.program.ended("the node stops").await.success());
    let log = node.program.log();
    assert!(!log.contains("did not finish"), "no connection was aborted: {log}");
}

#[tokio::test]
async fn partially_received_request_is_served_during_shutdown() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let connect = || tokio::net::TcpStream::connect(node.proxy);
    let mut silent = connect().await.unwrap();
    let mut slow = connect().await.unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost: no").await.unwrap();
    node.program.signal("TERM");
    assert_eq!(silent.read(&mut [0; 9]).await.unwrap(), 0, "connections without a request have ended");
    slow.write_all(b"body.x.y\r\n\r\n").await.unwrap();
    let mut response = String::new();
    within("the response", slow.read_to_string(&mut response)).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 502"), "{response}");
}
