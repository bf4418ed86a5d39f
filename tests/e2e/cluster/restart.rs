//! The restart of the only node or agent: it serves while it waits, and does not wait for idle connections. Its
//! successor waits for the agents.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{SinkExt as _, StreamExt as _};
use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_ports, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio_tungstenite::tungstenite::Message;

use super::shutdown::{close_code, websocket};
use crate::limits::load::Load;
use crate::piko;

/// Longer than any test waits.
const GRACE: &str = "--grace-period=1h";
const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");
const TCP: &str =
    "GET /_piko/v1/tcp/db HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: piko-tcp\r\n\r\n";
/// More than all buffers on the way hold.
const DOWNLOAD: u64 = 64 << 20;

/// One node, and one agent that offers a service as `my-endpoint` and, over TCP, as `db`.
struct Deployment {
    node: Node,
    agent: Program,
    stops_node: bool,
    service: Service,
}

impl Deployment {
    async fn start(stops_node: bool) -> Deployment {
        let node = cluster(piko(), 1, &[GRACE, "--proxy.endpoint-grace=20s"]).await.remove(0);
        let service = Service::start("one").await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let listeners = serde_json::json!({"listeners": [
            {"endpoint_id": "my-endpoint", "addr": service.addr},
            {"endpoint_id": "db", "addr": service.addr, "protocol": "tcp"},
        ]});
        std::fs::write(file.path(), listeners.to_string()).unwrap();
        let url = format!("--connect.url=http://{}", node.upstream);
        let args = ["agent", "start", "--config.path", file.path().to_str().unwrap(), &url, GRACE];
        let agent = Program::start(piko(), &args.map(str::to_owned));
        node.upstreams(2).await;
        Deployment { node, agent, stops_node, service }
    }

    fn stopping(&mut self) -> &mut Program {
        if self.stops_node { &mut self.node.program } else { &mut self.agent }
    }

    /// Sends each request on one connection, and reads the head of its response.
    async fn open(&self, requests: &[&str]) -> TcpStream {
        let mut stream = TcpStream::connect(self.node.proxy).await.unwrap();
        for request in requests {
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(within("the response", stream.read_u8()).await.unwrap());
            }
            assert!(matches!(&head[9..12], b"101" | b"200"), "{}", String::from_utf8_lossy(&head));
        }
        stream
    }
}

fn request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: my-endpoint\r\nConnection: close\r\n\r\n")
}

async fn logs(program: &Program, text: &str) {
    eventually(text, || async { program.log().contains(text).then_some(()) }).await;
}

/// Lets more time pass than it takes to close an idle connection.
async fn outlast_idle_timeout() {
    tokio::time::sleep(Duration::from_secs(9)).await;
}

#[tokio::test]
async fn idle_connections_and_heartbeats_do_not_delay_the_exit() {
    let check = async |stops_node| {
        let mut deployment = Deployment::start(stops_node).await;
        let mut tcp = deployment.open(&[TCP]).await;
        let _events = deployment.open(&[&request("/sse")]).await;
        let mut socket = websocket(deployment.node.proxy).await;
        deployment.stopping().signal("TERM");
        assert_eq!(within("the close frame", close_code(&mut socket)).await, 1001);
        assert!(deployment.stopping().ended("it exits").await.success());
        assert_eq!(tcp.read_u8().await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn new_requests_are_served_while_a_slow_download_finishes() {
    let check = async |stops_node, requests: &[&str]| {
        let mut deployment = Deployment::start(stops_node).await;
        let mut download = deployment.open(requests).await;
        deployment.stopping().signal("TERM");
        outlast_idle_timeout().await;
        assert_eq!(get(deployment.node.proxy, "/", &[ENDPOINT]).await.unwrap().status, 200);
        let received = within("the download", tokio::io::copy(&mut download, &mut tokio::io::sink())).await;
        assert_eq!(received.unwrap(), DOWNLOAD);
        drop(download);
        assert!(deployment.stopping().ended("it exits").await.success());
    };
    let download = request(&format!("/bytes/{DOWNLOAD}"));
    let http = [download.as_str()];
    let tcp = [TCP, &download];
    tokio::join!(check(false, &http), check(true, &http), check(false, &tcp), check(true, &tcp));
}

#[tokio::test]
async fn restart_of_the_only_agent_under_steady_traffic_loses_nothing() {
    let mut deployment = Deployment::start(false).await;
    let _idle = deployment.open(&[TCP]).await;
    let proxy = deployment.node.proxy;
    let load = Load::start(4, move || proxy);
    load.more(50).await;
    deployment.agent.signal("TERM");
    assert!(deployment.agent.ended("the agent exits").await.success());
    let service = Service::start("one").await;
    let _successor = agent(piko(), deployment.node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    load.more(50).await;
    load.assert_nothing_failed().await;
}

#[tokio::test]
async fn agent_with_a_replacement_keeps_its_idle_connections() {
    let check = async |node_of_replacement: usize| {
        let nodes = cluster(piko(), 2, &[]).await;
        let old = Service::start("old").await;
        let new = Service::start("new").await;
        let stopping = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", old.addr), &[GRACE]);
        nodes[0].routes("my-endpoint", 200).await;
        let mut socket = websocket(nodes[0].proxy).await;
        let _stays =
            agent(piko(), nodes[node_of_replacement].upstream, &format!("my-endpoint/{}", new.addr), &[]);
        let responder = || async { get(nodes[0].proxy, "/slow/0", &[ENDPOINT]).await.unwrap().text() };
        eventually("the replacement serves", || async { (responder().await == "new").then_some(()) }).await;
        stopping.signal("TERM");
        logs(&stopping, "draining requests").await;
        outlast_idle_timeout().await;
        assert_eq!(responder().await, "new");
        socket.send(Message::text("still here")).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::text("still here"));
    };
    tokio::join!(check(0), check(1));
}

/// Stops the node gracefully, and starts it again.
async fn restart(node: &mut Node) {
    node.program.signal("TERM");
    assert!(node.program.ended("the node exits").await.success());
    node.restart();
    node.ready().await;
}

#[tokio::test]
async fn restarted_node_waits_for_an_agent_that_it_has_never_seen() {
    let mut deployment = Deployment::start(true).await;
    deployment.agent.signal("STOP");
    restart(&mut deployment.node).await;
    let proxy = deployment.node.proxy;
    let request = tokio::spawn(async move { get(proxy, "/", &[ENDPOINT]).await.unwrap().status });
    // This is longer than the node holds all of its clients.
    tokio::time::sleep(Duration::from_secs(4)).await;
    deployment.agent.signal("CONT");
    assert_eq!(request.await.unwrap(), 200);
}

/// The requests arrive when only the standbys are back. On a busy machine the preferred agents may miss the hold, so the
/// restart is repeated until they have not.
#[tokio::test]
async fn node_that_starts_alone_holds_clients_although_a_standby_is_back() {
    let port = free_ports(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = serde_json::json!({"proxy": {"endpoint_grace": "3s", "endpoints": {"db": {"port": port}}}});
    std::fs::write(file.path(), config.to_string()).unwrap();
    let mut node = Node::start(piko(), &[], &["--config.path", file.path().to_str().unwrap()]);
    node.ready().await;
    let url = format!("--connect.url=http://{}", node.upstream);
    let agents = |service: &Service, priority: &str| {
        let addr = service.addr.to_string();
        [["http", "my-endpoint"], ["tcp", "db"]].map(|[protocol, endpoint]| {
            Program::start(piko(), &["agent", protocol, endpoint, &addr, &url, priority].map(str::to_owned))
        })
    };
    let preferred_service = Service::start("preferred").await;
    let standby_service = Service::start("standby").await;
    let preferred = agents(&preferred_service, "--priority=0");
    let _standbys = agents(&standby_service, "--priority=1");
    let addrs = [node.proxy, (node.proxy.ip(), port).into()];

    for _ in 0..10 {
        node.upstreams(4).await;
        for agent in &preferred {
            agent.signal("STOP");
        }
        restart(&mut node).await;
        node.upstreams(2).await;
        let requests = addrs
            .map(|addr| tokio::spawn(async move { get(addr, "/slow/0", &[ENDPOINT]).await.unwrap().text() }));
        // Without the hold, the standbys have responded by now.
        tokio::time::sleep(Duration::from_millis(300)).await;
        for agent in &preferred {
            agent.signal("CONT");
        }
        if try_join_all(requests).await.unwrap() == ["preferred"; 2] {
            return;
        }
    }
    panic!("a standby responded after every restart");
}

#[tokio::test]
async fn announced_restart_is_one_line_in_the_agents_log() {
    let mut deployment = Deployment::start(true).await;
    restart(&mut deployment.node).await;
    deployment.node.upstreams(2).await;
    let log = deployment.agent.log();
    assert_eq!(log.matches("the node is restarting").count(), 1, "{log}");
    assert!(!log.contains("failed to connect") && !log.contains("disconnected"), "{log}");
}

/// Like libcurl between two transfers, these clients do not read their connections.
#[tokio::test]
async fn connections_without_a_request_do_not_delay_the_exit() {
    let mut node = Node::start(piko(), &[], &[GRACE, "--proxy.http.read-header-timeout=1h"]);
    node.ready().await;
    let mut http2 = TcpStream::connect(node.proxy).await.unwrap();
    // The preface, empty SETTINGS, and a HEADERS frame of `GET http://x/`.
    http2.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    http2.write_all(b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01x").await.unwrap();
    let mut partial = TcpStream::connect(node.proxy).await.unwrap();
    partial.write_all(b"GET / HT").await.unwrap();
    node.program.line_with("missing_endpoint").await;
    node.program.signal("TERM");
    assert!(node.program.ended("the node exits").await.success());
}

/// The node writes the whole response at once, and the kernel then sends it as the client reads.
#[tokio::test]
async fn slow_http2_client_gets_the_end_of_its_download() {
    const LENGTH: usize = 48 << 10;
    let mut deployment = Deployment::start(true).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(2 << 10).unwrap();
    let mut stream = socket.connect(deployment.node.proxy).await.unwrap();
    // The preface, empty SETTINGS, and a HEADERS frame of `GET http://x/bytes/49152` for the endpoint.
    let headers = b"\x82\x86\x04\x0c/bytes/49152\x01\x01x\0\x0fx-piko-endpoint\x0bmy-endpoint";
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    stream.write_all(&[&[0, 0, headers.len() as u8, 1, 5, 0, 0, 0, 1], &headers[..]].concat()).await.unwrap();
    deployment.node.program.line_with("/bytes/49152").await;
    deployment.node.program.signal("TERM");
    outlast_idle_timeout().await;

    // A closed socket would answer this WINDOW_UPDATE with a reset.
    stream.write_all(b"\0\0\x04\x08\0\0\0\0\0\0\0\x40\0").await.unwrap();
    let mut received = Vec::new();
    within("the download", stream.read_to_end(&mut received)).await.unwrap();
    assert!(received.len() > LENGTH, "{} bytes", received.len());
    assert!(deployment.node.program.ended("the node exits").await.success());
}

#[tokio::test]
async fn second_restart_waits_for_the_clients_that_the_node_holds() {
    let started = Instant::now();
    let node = Node::start(piko(), &[], &["--proxy.endpoint-grace=3s"]);
    node.ready().await;
    node.program.signal("TERM");
    logs(&node.program, "draining agents").await;
    assert!(
        started.elapsed() >= Duration::from_secs(3),
        "agents could no longer connect for the held clients"
    );
}

fn post(connection: &str) -> Vec<u8> {
    let headers = format!("Host: x\r\nx-piko-endpoint: my-endpoint\r\nConnection: {connection}");
    format!("POST /slow/0 HTTP/1.1\r\n{headers}\r\nContent-Length: 0\r\n\r\n").into_bytes()
}

/// The preface, empty SETTINGS, and a HEADERS frame of `POST http://x/` for the endpoint.
fn http2_post() -> Vec<u8> {
    let headers = b"\x83\x86\x84\x01\x01x\0\x0fx-piko-endpoint\x0bmy-endpoint";
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    [&preface[..], &[0, 0, headers.len() as u8, 1, 5, 0, 0, 0, 1], &headers[..]].concat()
}

async fn send_raw(node: &Node, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(node.proxy).await.unwrap();
    stream.write_all(request).await.unwrap();
    stream
}

/// A busy machine may send the requests only after the hold, so the restart is repeated until it has not.
#[tokio::test]
async fn held_request_is_dropped_if_its_client_leaves_but_not_if_it_half_closes() {
    const CANCEL_FIRST_STREAM: &[u8] = b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\x08";
    let mut deployment = Deployment::start(true).await;
    for _ in 0..10 {
        restart(&mut deployment.node).await;
        let node = &deployment.node;
        let served_before = deployment.service.served();
        let mut impatient = Vec::new();
        for request in [post("keep-alive"), post("close"), http2_post()] {
            impatient.push(send_raw(node, &request).await);
        }
        let _canceled = send_raw(node, &[&http2_post(), CANCEL_FIRST_STREAM].concat()).await;
        let mut half_closed = send_raw(node, &post("close")).await;
        // This is longer than a client takes to close if it wants no response.
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(impatient);
        half_closed.shutdown().await.unwrap();

        let mut response = String::new();
        within("the response", half_closed.read_to_string(&mut response)).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        if deployment.service.served() == served_before + 1 {
            return;
        }
    }
    panic!("the service got the request of a client that had left, after every restart");
}

/// Connects to a restarted node, sends a POST after `idle`, closes at once, and expects the service to get it.
///
/// A busy machine may delay the close, so the restart is repeated until it has not.
async fn assert_abandoned_request_runs(idle: Duration) {
    let mut deployment = Deployment::start(true).await;
    for _ in 0..10 {
        restart(&mut deployment.node).await;
        let served_before = deployment.service.served();
        let mut client = TcpStream::connect(deployment.node.proxy).await.unwrap();
        tokio::time::sleep(idle).await;
        client.write_all(&post("close")).await.unwrap();
        drop(client);
        // This request is held just as long, and leaves the first one time to arrive.
        assert_eq!(get(deployment.node.proxy, "/slow/1000", &[ENDPOINT]).await.unwrap().status, 200);
        if deployment.service.served() == served_before + 2 {
            return;
        }
    }
    panic!("the request was lost, after every restart");
}

#[tokio::test]
async fn held_request_runs_if_its_client_never_waited_for_the_response() {
    assert_abandoned_request_runs(Duration::ZERO).await;
}

#[tokio::test]
async fn held_request_runs_if_its_client_connected_early_and_never_waited_for_the_response() {
    assert_abandoned_request_runs(Duration::from_millis(300)).await;
}

/// A busy machine may reload only after the hold, so the start is repeated until it has not.
#[tokio::test]
async fn held_request_follows_a_reload_during_the_hold() {
    for _ in 0..10 {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "{}").unwrap();
        let args = ["--proxy.endpoint-grace=3s", "--config.path", file.path().to_str().unwrap()];
        let node = Node::start(piko(), &[], &args);
        node.ready().await;
        let mut held = send_raw(&node, &post("close")).await;
        // A node that read its held clients would have read this one by now.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let config = serde_json::json!({"proxy": {"auth": {"hmac_secret_key": "k".repeat(32)}}});
        std::fs::write(file.path(), config.to_string()).unwrap();
        node.program.signal("HUP");

        let mut response = String::new();
        within("the response", held.read_to_string(&mut response)).await.unwrap();
        if response.starts_with("HTTP/1.1 401 ") {
            return;
        }
    }
    panic!("the request needed no token, after every reload");
}
