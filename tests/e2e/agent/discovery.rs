//! Listeners from the labels of a mock Docker engine. `tests/docker` has a real one.

use std::net::SocketAddr;

use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, cluster};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::agent::destinations::config;
use crate::agent::reload::served_by;
use crate::cli::doctor::{check, doctor};
use crate::piko;

struct Engine {
    addr: SocketAddr,
    /// The list of containers. While it is null, the engine closes every connection.
    containers: watch::Sender<Value>,
    dir: TempDir,
    _server: AbortOnDropHandle<()>,
}

impl Engine {
    async fn start(containers: Value) -> Engine {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (containers, receiver) = watch::channel(containers);
        let _server = AbortOnDropHandle::new(tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(respond(stream, receiver.clone()));
            }
        }));
        Engine { addr, containers, dir: TempDir::new().unwrap(), _server }
    }

    /// The flag for the file of an agent that watches this engine.
    fn config(&self, node: &Node) -> String {
        let file = json!({
            "connect": {"url": format!("http://{}", node.upstream), "tunnels": 1},
            "discovery": {"docker": {"host": format!("tcp://{}", self.addr)}},
        });
        config(&self.dir, "agent.yaml", &file)
    }
}

async fn respond(stream: TcpStream, mut containers: watch::Receiver<Value>) -> Option<()> {
    let mut lines = BufReader::new(stream).lines();
    let request = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    let stream = lines.get_mut();
    let list = containers.borrow_and_update().clone();
    list.as_array()?;
    stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n").await.ok()?;
    if request.starts_with("GET /containers/json ") {
        return stream.write_all(list.to_string().as_bytes()).await.ok();
    }
    request.strip_prefix("GET /events")?;
    while containers.changed().await.is_ok() && containers.borrow().is_array() {
        stream.write_all(b"{}\n").await.ok()?;
    }
    None
}

fn container(name: &str, service: &Service, labels: Value) -> Value {
    json!({
        "Id": name, "State": "running", "Labels": labels, "Ports": [{"PrivatePort": service.addr.port(), "Type": "tcp"}],
        "NetworkSettings": {"Networks": {"bridge": {"IPAddress": service.addr.ip(), "IPPrefixLen": 8}}},
    })
}

async fn wait_until_served(node: &Node, endpoint: &str, expected: &str) {
    eventually(endpoint, || async { (served_by(node, endpoint).await == expected).then_some(()) }).await;
}

#[tokio::test]
async fn listeners_follow_the_engine_and_outlast_it() {
    let node = cluster(piko(), 1, &["--proxy.endpoint-grace=0"]).await.remove(0);
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let web = |service| container("web", service, json!({"piko.endpoint": "web"}));
    let typo = container("typo", &one, json!({"piko.endpoint": "typo", "piko.alow_ips": "192.0.2.1"}));
    let engine = Engine::start(json!([typo, web(&one)])).await;
    let agent = Program::start(piko(), &["agent".into(), engine.config(&node)]);
    wait_until_served(&node, "web", "one").await;
    assert_ne!(served_by(&node, "typo").await, "one");

    engine.containers.send_replace(Value::Null);
    for expected in ["piko.alow_ips", "source unreachable"] {
        eventually(expected, || async { agent.log().contains(expected).then_some(()) }).await;
    }
    assert_eq!(served_by(&node, "web").await, "one");

    engine.containers.send_replace(json!([web(&two)]));
    wait_until_served(&node, "web", "two").await;
    engine.containers.send_replace(json!([]));
    node.upstreams(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_checks_the_engine_and_the_labels() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let service = Service::start("one").await;
    let engine = Engine::start(json!([
        container("good", &service, json!({"piko.endpoint": "good"})),
        container("typo", &service, json!({"piko.endpont": "typo"})),
        container("invalid", &service, json!({"piko.endpoint": "invalid", "piko.allow_ips": "ten"})),
    ]))
    .await;
    let (checks, code) = doctor(&["agent", &engine.config(&node)]);
    assert_eq!(code, Some(0), "{checks:#?}");
    assert!(check(&checks, "docker").1.starts_with("listeners from labels: 1"));
    assert!(check(&checks, "container typo").1.contains("piko.endpont"));
    assert!(check(&checks, "container invalid").1.contains("allow_ips[0]"));

    engine.containers.send_replace(Value::Null);
    assert_eq!(check(&doctor(&["agent", &engine.config(&node)]).0, "docker").0, "problem");
}
