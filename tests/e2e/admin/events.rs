//! Events: webhooks, the stream on the admin port, and `piko events`.

use std::collections::HashSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, agent, cluster, run};
use piko_test_support::{eventually, free_addr, within};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// The secret of the Standard Webhooks test vector.
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

fn key() -> Vec<u8> {
    STANDARD.decode(SECRET.trim_start_matches("whsec_")).unwrap()
}

/// HMAC as in RFC 2104, independent of the node's implementation.
fn signature(key: &[u8], id: &str, timestamp: &str, body: &str) -> String {
    let padded =
        |pad: u8| (0..64).map(|i: usize| key.get(i).copied().unwrap_or(0) ^ pad).collect::<Vec<u8>>();
    let inner = Sha256::new().chain_update(padded(0x36)).chain_update(format!("{id}.{timestamp}.{body}"));
    let outer = Sha256::new().chain_update(padded(0x5c)).chain_update(inner.finalize());
    format!("v1,{}", STANDARD.encode(outer.finalize()))
}

#[derive(Clone)]
struct Delivery {
    headers: HeaderMap,
    body: String,
    status: u16,
}

impl Delivery {
    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().unwrap()
    }

    fn event(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    fn is_signed_with(&self, key: &[u8]) -> bool {
        let expected =
            signature(key, self.header("webhook-id"), self.header("webhook-timestamp"), &self.body);
        self.header("webhook-signature") == expected
    }
}

/// A webhook receiver that records every request.
struct Receiver {
    addr: SocketAddr,
    status: Arc<AtomicU16>,
    deliveries: Arc<Mutex<Vec<Delivery>>>,
    _task: AbortOnDropHandle<()>,
}

async fn record(
    request: Request<Incoming>,
    status: u16,
    log: Arc<Mutex<Vec<Delivery>>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    if let Ok(body) = body.collect().await {
        let body = String::from_utf8(body.to_bytes().to_vec()).unwrap();
        log.lock().push(Delivery { headers: head.headers, body, status });
    }
    Ok(Response::builder()
        .status(status)
        .body(Full::new(vec![0; if status == 200 { 2 << 20 } else { 0 }].into()))
        .unwrap())
}

impl Receiver {
    async fn start(status: u16) -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let status = Arc::new(AtomicU16::new(status));
        let deliveries = Arc::new(Mutex::new(Vec::new()));
        let shared = (status.clone(), deliveries.clone());
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (status, log) = shared.clone();
                let service =
                    service_fn(move |request| record(request, status.load(Ordering::SeqCst), log.clone()));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Receiver { addr, status, deliveries, _task: AbortOnDropHandle::new(task) }
    }

    fn all(&self) -> Vec<Delivery> {
        self.deliveries.lock().clone()
    }

    /// Waits for an accepted event whose summary starts with `prefix`.
    async fn wait_for(&self, prefix: &str) -> Delivery {
        eventually(prefix, || async {
            self.all().into_iter().find(|one| one.status < 300 && summary(&one.event()).starts_with(prefix))
        })
        .await
    }
}

/// An event's type and endpoint, such as `endpoint.online shop`.
fn summary(event: &Value) -> String {
    format!("{} {}", event["type"].as_str().unwrap(), event["data"]["endpoint"].as_str().unwrap_or_default())
}

fn listen(node: &Node, endpoint: &str) -> Program {
    agent(piko(), node.upstream, &format!("{endpoint}/{}", free_addr()), &[])
}

/// An event stream. HTTP/1.0 avoids chunked framing.
struct Stream(BufReader<TcpStream>);

impl Stream {
    async fn open(node: &Node, headers: &str) -> Stream {
        let mut socket = TcpStream::connect(node.admin).await.unwrap();
        let target = "/status/events/stream?type=endpoint.online";
        let request = format!("GET {target} HTTP/1.0\r\nhost: localhost\r\n{headers}\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        Stream(BufReader::new(socket))
    }

    /// The rest of the next line that starts with `prefix`.
    async fn next(&mut self, prefix: &str) -> String {
        loop {
            let mut line = String::new();
            assert_ne!(within(prefix, self.0.read_line(&mut line)).await.unwrap(), 0, "the stream ended");
            if let Some(rest) = line.strip_prefix(prefix) {
                return rest.trim().to_owned();
            }
        }
    }

    async fn next_event(&mut self) -> String {
        summary(&serde_json::from_str(&self.next("data: ").await).unwrap())
    }
}

#[test]
fn receiver_verifies_the_standard_webhooks_test_vector() {
    assert_eq!(
        signature(&key(), "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", r#"{"test": 2432232314}"#),
        "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
    );
}

#[tokio::test]
async fn cluster_reports_each_transition_once_and_survives_its_oldest_node() {
    let receiver = Receiver::start(204).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let types = ["endpoint.online", "endpoint.offline"];
    let webhook = json!({ "url": format!("http://{}/", receiver.addr), "secret": SECRET, "types": types });
    std::fs::write(&file, json!({ "events": { "webhooks": [webhook] } }).to_string()).unwrap();
    let flags = ["--config.path", file.to_str().unwrap()];
    let mut nodes = cluster(piko(), 2, &flags).await;

    let _lost = listen(&nodes[0], "lost");
    let online = receiver.wait_for("endpoint.online lost").await;
    assert_eq!(online.event()["id"], online.header("webhook-id"));
    let mut moving = listen(&nodes[0], "moving");
    receiver.wait_for("endpoint.online moving").await;

    // Neither a new node nor a move is a transition.
    let joined = Node::start(piko(), &[nodes[0].gossip], &flags);
    joined.ready().await;
    let _moved = listen(&joined, "moving");
    eventually("every node knows both upstreams", || async {
        for node in [&nodes[0], &nodes[1], &joined] {
            let endpoints = node.status("/status/cluster/endpoints").await;
            endpoints.as_array()?.iter().find(|row| row["upstreams"] == 2)?;
        }
        Some(())
    })
    .await;
    moving.kill();
    let _last = listen(&nodes[1], "last");
    receiver.wait_for("endpoint.online last").await;
    assert_eq!(receiver.all().len(), 3);

    nodes[0].program.kill();
    let offline = receiver.wait_for("endpoint.offline lost").await;
    assert_eq!(offline.event()["node"], nodes[1].id().await);
    // The successor may repeat the most recent events, with the same IDs.
    let mut ids = HashSet::new();
    let mut unique = receiver.all();
    unique.retain(|one| ids.insert(one.header("webhook-id").to_owned()));
    let summaries: Vec<_> = unique.iter().map(|one| summary(&one.event())).collect();
    let expected =
        ["endpoint.online lost", "endpoint.online moving", "endpoint.online last", "endpoint.offline lost"];
    assert_eq!(summaries, expected);
    assert!(receiver.all().iter().all(|one| one.is_signed_with(&key())));
}

#[tokio::test]
async fn webhook_is_retried_across_a_reload_and_flushed_at_shutdown() {
    let receiver = Receiver::start(503).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let secret_file = dir.path().join("secret");
    std::fs::write(&secret_file, format!("{SECRET}\n")).unwrap();
    let url = format!("http://user:hunter2@{}/hidden-path", receiver.addr);
    let webhook = json!({ "url": url, "secret_file": secret_file });
    std::fs::write(&file, json!({ "events": { "webhooks": [webhook] } }).to_string()).unwrap();
    let mut node = Node::start(piko(), &[], &["--config.path", file.to_str().unwrap()]);
    node.ready().await;
    let _agent = listen(&node, "shop");
    let failed = eventually("a failed attempt", || async { receiver.all().into_iter().next() }).await;
    assert!(failed.is_signed_with(&key()));
    assert_eq!(failed.header("authorization"), format!("Basic {}", STANDARD.encode("user:hunter2")));

    let raw = "a raw secret of enough length";
    std::fs::write(&secret_file, raw).unwrap();
    node.program.signal("HUP");
    eventually("a retry uses the new secret", || async {
        receiver.all().into_iter().find(|one| one.is_signed_with(raw.as_bytes()))
    })
    .await;
    receiver.status.store(200, Ordering::SeqCst);
    assert_eq!(receiver.wait_for(&summary(&failed.event())).await.body, failed.body);
    receiver.wait_for("endpoint.online shop").await;
    let connected = receiver.wait_for("agent.connected").await.event();
    assert!(node.metric("piko_events_webhook_retries_total").await >= 1.0);

    node.program.signal("TERM");
    assert!(node.program.ended("the node stops").await.success());
    receiver.wait_for("endpoint.offline shop").await;
    let disconnected = receiver.wait_for("agent.disconnected").await.event();
    assert_eq!(disconnected["data"]["agent_id"], connected["data"]["agent_id"]);
    let delivered: Vec<_> =
        receiver.all().into_iter().filter(|one| one.status == 200).map(|one| one.body).collect();
    assert_eq!(delivered.iter().collect::<HashSet<_>>().len(), delivered.len(), "a large response counts");
    let log = node.program.log();
    assert!(log.contains("webhook request failed"), "{log}");
    assert!([SECRET, raw, "hunter2", "hidden-path"].iter().all(|secret| !log.contains(secret)), "{log}");
}

#[tokio::test]
async fn rolling_restart_loses_no_event_while_the_receiver_is_down() {
    let receiver = Receiver::start(503).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let webhook = json!({ "url": format!("http://{}/", receiver.addr), "secret": SECRET });
    let config = json!({ "events": { "webhooks": [webhook] }, "cluster": { "secret": SECRET } });
    std::fs::write(&file, config.to_string()).unwrap();
    let mut nodes = cluster(piko(), 2, &["--config.path", file.to_str().unwrap()]).await;
    let _agent = listen(&nodes[0], "shop");
    let is_connected = |one: &Delivery| one.event()["type"] == "agent.connected";
    let failed =
        eventually("a failed attempt", || async { receiver.all().into_iter().find(is_connected) }).await;

    nodes[0].program.signal("TERM");
    assert!(nodes[0].program.ended("the node stops").await.success());
    receiver.status.store(204, Ordering::SeqCst);
    let delivered = receiver.wait_for("agent.connected").await;
    assert_eq!(delivered.body, failed.body);
    assert!(delivered.is_signed_with(&key()));
    receiver.wait_for("agent.disconnected").await;
}

/// The handover and the farewell both wait for the frozen node, for longer than the shutdown may take.
#[tokio::test]
async fn events_are_saved_although_the_other_node_is_frozen() {
    let receiver = Receiver::start(503).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let data_dir = dir.path().join("data");
    let webhook = json!({ "url": format!("http://{}/", receiver.addr), "secret": SECRET });
    let config =
        json!({ "events": { "webhooks": [webhook] }, "cluster": { "secret": SECRET }, "grace_period": "1s" });
    std::fs::write(&file, config.to_string()).unwrap();
    let config = format!("--config.path={}", file.display());
    let mut node = Node::start(piko(), &[], &[&config, &format!("--data-dir={}", data_dir.display())]);
    node.ready().await;
    let other = Node::start(piko(), &[node.gossip], &[&config]);
    other.ready().await;
    let _agent = listen(&node, "shop");
    let is_connected = |one: &Delivery| one.event()["type"] == "agent.connected";
    let failed =
        eventually("a failed attempt", || async { receiver.all().into_iter().find(is_connected) }).await;

    other.program.signal("STOP");
    node.program.signal("TERM");
    assert!(node.program.ended("the node stops").await.success());

    let saved = std::fs::read_to_string(data_dir.join("webhooks.json")).unwrap();
    assert!(saved.contains(failed.header("webhook-id")), "{saved}");
}

#[tokio::test]
async fn the_last_node_keeps_its_events_for_the_next_start_and_obeys_410() {
    let receiver = Receiver::start(503).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, format!("\u{feff}{SECRET}\r\n")).unwrap();
    let webhook = json!({ "url": format!("http://{}/", receiver.addr), "secret_file": secret, "types": ["agent.connected"] });
    let config = json!({ "events": { "webhooks": [webhook] }, "data_dir": dir.path().join("data") });
    std::fs::write(&file, config.to_string()).unwrap();
    let mut node = Node::start(piko(), &[], &["--config.path", file.to_str().unwrap()]);
    node.ready().await;
    let agent = listen(&node, "shop");
    let failed = eventually("a failed attempt", || async { receiver.all().into_iter().next() }).await;
    drop(agent);
    node.program.signal("TERM");
    assert!(node.program.ended("the node stops").await.success());
    receiver.status.store(204, Ordering::SeqCst);
    node.restart();
    node.ready().await;
    let delivered = receiver.wait_for("agent.connected").await;
    assert!(delivered.body == failed.body && delivered.is_signed_with(&key()));

    receiver.status.store(410, Ordering::SeqCst);
    let mut agents = Vec::new();
    for dropped in [1.0, 2.0] {
        agents.push(listen(&node, "shop"));
        let name =
            format!("piko_events_webhook_deliveries_total{{host=\"{}\",result=\"dropped\"}}", receiver.addr);
        eventually("the event is dropped", || async { (node.metric(&name).await >= dropped).then_some(()) })
            .await;
    }
    assert_eq!(receiver.all().iter().filter(|one| one.status == 410).count(), 1);
}

#[tokio::test]
async fn any_node_streams_the_events_of_the_cluster() {
    let nodes = cluster(piko(), 2, &[]).await;
    let url = format!("--server.url=http://{}", nodes[1].admin);
    let follower = Program::start(piko(), &["events", "--follow", url.as_str()].map(str::to_owned));
    let mut stream = Stream::open(&nodes[1], "").await;
    assert_eq!(stream.next("content-type: ").await, "text/event-stream");
    stream.next("id: ").await;
    let _first = listen(&nodes[0], "first");
    assert_eq!(stream.next_event().await, "endpoint.online first");
    let cursor = stream.next("id: ").await;
    drop(stream);

    let _second = listen(&nodes[1], "second");
    eventually("piko events follows", || async { follower.log().contains("endpoint=second").then_some(()) })
        .await;
    assert_eq!(follower.log().matches("endpoint=first").count(), 1);
    let mut resumed = Stream::open(&nodes[0], &format!("last-event-id: {cursor}\r\n")).await;
    assert_eq!(resumed.next_event().await, "endpoint.online second");

    let listed = run(piko(), &["events", "--json", "--type=endpoint.online", "--limit=1", url.as_str()]);
    assert_eq!(summary(&serde_json::from_slice(&listed.stdout).unwrap()), "endpoint.online second");
    for target in ["/status/events?type=nothing", "/status/events?limit=-1", "/status/events/stream?after=x"]
    {
        let response = get(nodes[0].admin, target, &[]).await.unwrap();
        assert_eq!((response.status, response.header("x-piko-error")), (400, "bad_query"), "{target}");
    }

    let mut others = Vec::new();
    for _ in 1..32 {
        let mut stream = Stream::open(&nodes[0], "").await;
        stream.next("id: ").await;
        others.push(stream);
    }
    assert_eq!(Stream::open(&nodes[0], "").await.next("x-piko-error: ").await, "too_many_connections");
    others.clear();
    eventually("a closed stream frees its permit", || async {
        Stream::open(&nodes[0], "").await.next("HTTP/").await.contains("200").then_some(())
    })
    .await;
}
