//! Graceful shutdown: SIGTERM to a node, or to one of two agents, loses no request under load.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use futures_util::StreamExt as _;
use piko_test_support::client::{get, raw, send};
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio_tungstenite::tungstenite::Message;
use tokio_util::task::AbortOnDropHandle;

use crate::load::Load;
use crate::piko;

#[tokio::test]
async fn sigterm_to_one_of_two_agents_loses_nothing() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _stays = agent(piko(), node.upstream, &endpoint, &[]);
    let mut goes = agent(piko(), node.upstream, &endpoint, &[]);
    node.upstreams(2).await;
    let proxy = node.proxy;
    let load = Load::start(16, move || proxy);
    load.more(200).await;
    goes.signal("TERM");
    assert!(goes.ended("the agent stops").await.success(), "{}", goes.log());
    load.more(200).await;
    load.assert_nothing_failed().await;
}

#[tokio::test]
async fn sigterm_to_the_only_agent_while_its_successor_starts_loses_nothing() {
    let node = Node::start(piko(), &[], &["--proxy.endpoint-grace=20s"]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let mut goes = agent(piko(), node.upstream, &endpoint, &[]);
    node.routes("my-endpoint", 200).await;
    let proxy = node.proxy;
    let load = Load::start(8, move || proxy);
    load.more(100).await;
    goes.signal("TERM");
    assert!(goes.ended("the agent stops").await.success());
    let _comes = agent(piko(), node.upstream, &endpoint, &[]);
    load.more(100).await;
    load.assert_nothing_failed().await;
}

/// A webhook endpoint gets a request every few minutes, and the next one may arrive while its agent reconnects.
#[tokio::test]
async fn the_first_request_for_long_waits_for_an_agent_that_reconnects() {
    let node = Node::start(piko(), &[], &["--proxy.endpoint-grace=20s"]);
    node.ready().await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let mut goes = agent(piko(), node.upstream, &endpoint, &[]);
    node.upstreams(1).await;
    goes.signal("TERM");
    assert!(goes.ended("the agent stops").await.success());
    node.upstreams(0).await;
    let (answer, _comes) = tokio::join!(get(node.proxy, "/", &[("x-piko-endpoint", "my-endpoint")]), async {
        agent(piko(), node.upstream, &endpoint, &[])
    });
    assert_eq!(answer.unwrap().status, 200);
}

/// The connection closes after the response. Without `Connection: close`, the client's next request would be lost.
#[tokio::test]
async fn a_client_reads_that_a_node_which_began_to_leave_keeps_no_connection() {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let proxy = node.proxy;
    let asked = tokio::spawn(async move {
        raw(proxy, b"GET /slow/1500 HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: my-endpoint\r\n\r\n").await
    });
    eventually("the request is under way", || async {
        (node.metric("piko_proxy_requests_in_flight").await == 1.0).then_some(())
    })
    .await;
    node.program.signal("TERM");
    let answer = asked.await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.contains("Connection: close\r\n"), "{answer}");
}

/// Restarts the nodes in turn, ten times, while clients use the others. Agents connect through NGINX.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restarts_of_three_nodes_lose_nothing() {
    let mut nodes = cluster(piko(), 3, &["--shutdown-delay=200ms"]).await;
    // Each node joins all the others, or the first would restart as a separate cluster.
    let gossip: Vec<_> = nodes.iter().map(|node| node.gossip).collect();
    nodes.iter_mut().for_each(|node| node.join_next(&gossip));
    let conf = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/demo/config/nginx.conf");
    let nginx = piko_test_support::nginx::Nginx::start(&conf, &nodes).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agents = [(); 2].map(|()| agent(piko(), nginx.upstream, &endpoint, &[]));
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
    }
    // Acts like a load balancer that honors /ready: it skips the node that is shutting down.
    let leaving = Arc::new(AtomicUsize::new(usize::MAX));
    let (skip, turn) = (leaving.clone(), AtomicUsize::new(0));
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
            let answer = get(nodes[n].admin, "/ready", &[]).await;
            (!answer.is_ok_and(|answer| answer.status == 200)).then_some(())
        })
        .await;
        leaving.store(n, SeqCst);
        assert!(nodes[n].program.ended("the node stops").await.success(), "{}", nodes[n].program.log());
        load.more(50).await;
        nodes[n].restart();
        nodes[n].ready().await;
        nodes[n].routes("my-endpoint", 200).await;
        leaving.store(usize::MAX, SeqCst);
    }
    load.assert_nothing_failed().await;
}

/// A node's leave message may overtake the end of its last response. Freezing the receiver queues up both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_answer_of_a_node_that_leaves_is_read_to_its_end() {
    let mut nodes = cluster(piko(), 2, &["--grace-period=2s"]).await;
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agent = agent(piko(), nodes[1].upstream, &endpoint, &["--connect.tunnels=1"]);
    nodes[0].routes("my-endpoint", 200).await;
    let proxy = nodes[0].proxy;
    // A POST is never retried.
    let asked = tokio::spawn(async move {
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
    let answer = asked.await.unwrap().unwrap();
    assert_eq!((answer.status, answer.text()), (200, "one".into()), "{}", nodes[0].program.log());
}

#[tokio::test]
async fn a_stopped_nodes_endpoints_are_gone_though_the_agent_stays() {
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
async fn a_node_stops_with_0_by_flag_and_by_file() {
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
            get(admin, "/ready", &[]).await.ok().filter(|answer| answer.status == 200)
        })
        .await;
        node.signal("TERM");
        assert_eq!(node.ended("the node stops").await.code(), Some(0));
    }
}

/// Before it closes its port, a draining node moves clients away by closing each connection after a response.
#[tokio::test]
async fn a_leaving_node_asks_clients_to_close_their_connections() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let node = Node::start(piko(), &[], &["--shutdown-delay=20s"]);
    node.ready().await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let mut stream = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    let mut ask = async || {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: my-endpoint.x\r\n\r\n").await.unwrap();
        let mut answer = Vec::new();
        // The response is chunked, so read up to the last chunk.
        while !answer.ends_with(b"\r\n0\r\n\r\n") {
            assert!(stream.read_buf(&mut answer).await.unwrap() > 0, "the connection ended early");
        }
        String::from_utf8_lossy(&answer).to_lowercase()
    };
    let before = ask().await;
    assert!(before.starts_with("http/1.1 200") && !before.contains("connection: close"), "{before}");
    let http2 = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    let (mut http2, streams) = h2::client::handshake(http2).await.unwrap();
    let streams = AbortOnDropHandle::new(tokio::spawn(streams));
    let request = http::Request::get("http://my-endpoint.x/").body(()).unwrap();
    let (answer, _) = http2.send_request(request, true).unwrap();
    assert_eq!(answer.await.unwrap().status(), 200);
    node.program.signal("TERM");
    eventually("the node says that it is not ready", || async {
        let answer = get(node.admin, "/ready", &[]).await.ok()?;
        (answer.status == 503).then_some(())
    })
    .await;
    let leaving = ask().await;
    assert!(leaving.starts_with("http/1.1 200") && leaving.contains("connection: close"), "{leaving}");
    drop(http2);
    within("GOAWAY ends the connection", streams).await.unwrap().unwrap();
}

/// A long-lived stream keeps its agent on a draining node. The node must still stop accepting requests early, rather
/// than abort them when the grace period ends. The stream gets the whole grace period, then a close frame.
#[tokio::test]
async fn a_long_stream_does_not_keep_the_port_open_and_ends_with_a_word() {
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
    assert_eq!(last_word(&mut socket).await, 1001);
}

/// The client's node stays up, while the agent's node shuts down or is killed.
#[tokio::test]
async fn a_websocket_by_way_of_a_node_that_goes_ends_with_a_word() {
    for signal in ["TERM", "KILL"] {
        let nodes = cluster(piko(), 2, &["--grace-period=1s"]).await;
        let service = Service::start("one").await;
        let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
        nodes[1].routes("my-endpoint", 200).await;
        let mut socket = websocket(nodes[1].proxy).await;
        nodes[0].program.signal(signal);
        assert_eq!(last_word(&mut socket).await, 1001, "{signal}");
    }
}

type Socket = tokio_tungstenite::WebSocketStream<tokio::net::TcpStream>;

/// Opens an echo WebSocket.
async fn websocket(proxy: SocketAddr) -> Socket {
    use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
    let mut request = format!("ws://{proxy}/ws").into_client_request().unwrap();
    request.headers_mut().insert("x-piko-endpoint", "my-endpoint".parse().unwrap());
    let stream = tokio::net::TcpStream::connect(proxy).await.unwrap();
    tokio_tungstenite::client_async(request, stream).await.unwrap().0
}

/// Reads the close frame and returns its code.
async fn last_word(socket: &mut Socket) -> u16 {
    let Some(Ok(Message::Close(Some(word)))) = socket.next().await else {
        panic!("the stream ended without a word")
    };
    word.code.into()
}

/// Connections without a request in flight are closed as soon as shutdown starts.
#[tokio::test]
async fn idle_and_silent_clients_do_not_hold_a_leaving_node() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let mut idle = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    idle.write_all(b"GET / HTTP/1.1\r\nHost: nobody.x.y\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"}\n") {
        assert!(idle.read_buf(&mut answer).await.unwrap() > 0, "the connection ended early");
    }
    let silent = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    node.program.signal("TERM");
    for mut stream in [idle, silent] {
        assert_eq!(stream.read(&mut [0; 9]).await.unwrap(), 0);
    }
    assert!(node.program.ended("the node stops").await.success());
    let log = node.program.log();
    assert!(!log.contains("did not finish"), "none was cut: {log}");
}

#[tokio::test]
async fn a_request_whose_head_is_half_here_is_served_by_a_node_that_leaves() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let connect = || tokio::net::TcpStream::connect(node.proxy);
    let (mut silent, mut slow) = (connect().await.unwrap(), connect().await.unwrap());
    slow.write_all(b"GET / HTTP/1.1\r\nHost: no").await.unwrap();
    node.program.signal("TERM");
    assert_eq!(silent.read(&mut [0; 9]).await.unwrap(), 0, "connections without a request have ended");
    slow.write_all(b"body.x.y\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    within("the answer", slow.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 502"), "{answer}");
}
