//! Reloading an agent's listeners with SIGHUP.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use piko_test_support::client::get;
use piko_test_support::program::{Node, Program, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_ports, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::agent::destinations::config;
use crate::piko;
use crate::tunnels::tcp::forward;

/// Listeners for each deadline, so that a wait checks progress and not throughput.
const BATCH: usize = 100;

struct Agent {
    program: Program,
    dir: TempDir,
    base: Value,
}

impl Agent {
    async fn start(node: &Node, listeners: Value) -> Agent {
        let connect = json!({"url": format!("http://{}", node.upstream), "tunnels": 1});
        let dir = TempDir::new().unwrap();
        let base = json!({"connect": connect, "grace_period": "100ms", "tunnel": {"stream_window": "64KiB"}, "listeners": listeners});
        let program = Program::start(piko(), &["agent".into(), config(&dir, "agent.yaml", &base)]);
        registered(node, listeners.as_array().unwrap().len()).await;
        Agent { program, dir, base }
    }

    async fn reload(&self, listeners: Value) {
        let mut file = self.base.clone();
        file["listeners"] = listeners;
        self.reload_text(&file.to_string(), "\"reloaded\"").await;
    }

    /// Waits until the log has `expected` once more.
    async fn reload_text(&self, text: &str, expected: &str) {
        let count = || self.program.log().matches(expected).count();
        let before = count();
        std::fs::write(self.dir.path().join("agent.yaml"), text).unwrap();
        self.program.signal("HUP");
        eventually(expected, || async { (count() > before).then_some(()) }).await;
    }
}

async fn registered(node: &Node, count: usize) {
    for registered in (1..count).step_by(BATCH) {
        eventually("more listeners are registered", || async {
            (node.metric("piko_upstreams_connected_upstreams").await >= registered as f64).then_some(())
        })
        .await;
    }
    node.upstreams(count).await;
}

fn http(endpoint: &str, service: &Service) -> Value {
    json!({"endpoint_id": endpoint, "addr": service.addr.to_string()})
}

fn tcp(endpoint: &str, service: &Service) -> Value {
    json!({"endpoint_id": endpoint, "addr": service.addr.to_string(), "protocol": "tcp"})
}

/// The name of the service that responds, or else the status.
pub(crate) async fn served_by(node: &Node, endpoint: &str) -> String {
    let response = get(node.proxy, "/", &[("x-piko-endpoint", endpoint)]).await.unwrap();
    let echo: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    echo["name"].as_str().map_or_else(|| response.status.to_string(), str::to_owned)
}

/// Whether a connection to a [`Service`] still works.
async fn is_alive(stream: &mut TcpStream) -> bool {
    let mut head = Vec::new();
    let _ = stream.write_all(b"HEAD / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = within("a response or the end", stream.read_u8()).await else { return false };
        head.push(byte);
    }
    true
}

#[tokio::test]
async fn a_changed_listener_has_no_gap_and_never_mixes_policy_and_service() {
    let nodes = cluster(piko(), 2, &["--proxy.endpoint-grace=0"]).await;
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let private = Service::start("private").await;
    let guarded = |service, ips: &str| json!({"endpoint_id": "web", "addr": http("", service)["addr"], "allow_ips": [ips]});
    let agent = Agent::start(&nodes[0], json!([http("web", &one)])).await;
    nodes[1].routes("web", 200).await;
    let versions = [
        (http("web", &two), "two"),
        (guarded(&one, "127.0.0.0/8"), "one"),
        (guarded(&private, "192.0.2.0/24"), "403"),
        (guarded(&two, "127.0.0.1"), "two"),
        (http("web", &one), "one"),
        (guarded(&private, "192.0.2.0/24"), "403"),
        (http("web", &one), "one"),
    ];
    let is_done = AtomicBool::new(false);
    let reloads = async {
        for (listener, expected) in versions.iter().cycle().take(3 * versions.len()) {
            agent.reload(json!([listener])).await;
            eventually("the change applies", || async {
                (served_by(&nodes[1], "web").await == *expected).then_some(())
            })
            .await;
        }
        is_done.store(true, SeqCst);
    };
    let load = futures_util::future::join_all(nodes.iter().cycle().take(4).map(async |node| {
        while !is_done.load(SeqCst) {
            let name = served_by(node, "web").await;
            assert!(["one", "two", "403"].contains(&&*name), "{name}");
        }
    }));
    tokio::join!(reloads, load);
    assert_eq!(private.served(), 0);
    nodes[0].upstreams(1).await;
}

#[tokio::test]
async fn only_connections_to_addresses_that_are_gone_are_closed() {
    let dir = TempDir::new().unwrap();
    let access = json!({"site": {"access": {"any_of": [{"ips": ["127.0.0.1"]}]}}});
    let node = cluster(piko(), 1, &[&config(&dir, "server.yaml", &json!({"proxy": {"endpoints": access}}))])
        .await
        .remove(0);
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let site = |all: &[&Service]| {
        let destinations: Vec<_> = all.iter().map(|service| service.addr.to_string()).collect();
        json!({"endpoint_id": "site", "protocol": "tcp", "destinations": destinations})
    };
    let listeners = json!([
        tcp("same", &one),
        tcp("tuned", &one),
        tcp("moved", &one),
        tcp("removed", &one),
        site(&[&one, &two])
    ]);
    let agent = Agent::start(&node, listeners).await;
    let [to_one, to_two] = [&one, &two].map(|service| format!("--to={}", service.addr));
    let mut open = Vec::new();
    for (endpoint, flags) in [
        ("moved", &[][..]),
        ("removed", &[]),
        ("site", &[&*to_two]),
        ("site", &[&*to_one]),
        ("same", &[]),
        ("tuned", &[]),
    ] {
        let (port, program) = forward(node.proxy, endpoint, flags).await;
        let mut stream = TcpStream::connect(port).await.unwrap();
        assert!(is_alive(&mut stream).await, "{endpoint}");
        open.push((stream, program));
    }
    let mut tuned = tcp("tuned", &one);
    tuned["timeout"] = "5s".into();
    agent
        .reload(json!([tcp("same", &one), tuned, tcp("moved", &two), site(&[&one]), http("added", &two)]))
        .await;
    for (stream, _) in &mut open[..3] {
        assert!(within("the connection is aborted", stream.read_u8()).await.is_err());
    }
    for (stream, _) in &mut open[3..] {
        assert!(is_alive(stream).await);
    }
    node.routes("added", 200).await;
    let log = agent.program.log();
    assert!(log.contains(r#""added":"added","changed":"tuned, moved, site","removed":"removed""#), "{log}");
}

#[tokio::test]
async fn a_mistake_changes_nothing_and_a_reload_outlasts_a_reconnect() {
    let mut node = cluster(piko(), 1, &[]).await.remove(0);
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let agent = Agent::start(&node, json!([http("web", &one)])).await;
    let with = |second: Value| {
        json!({"connect": agent.base["connect"], "listeners": [http("web", &two), second]}).to_string()
    };
    for text in [
        String::new(),
        "listeners: [".into(),
        with(json!({"endpoint_id": "b", "addr": "1", "alow_ips": ["10.0.0.1"]})),
        with(json!({"endpoint_id": "b", "addr": "https://localhost:1", "tls": {"root_cas": "missing.pem"}})),
        with(json!({"endpoint_id": "b", "addr": "file:///missing"})),
    ] {
        agent.reload_text(&text, "nothing changed").await;
        assert_eq!(served_by(&node, "web").await, "one", "{text}");
    }
    let slow = get(node.proxy, "/slow/1500", &[("x-piko-endpoint", "web")]);
    let served = one.served();
    let remove = async {
        eventually("the request is in flight", || async { (one.served() > served).then_some(()) }).await;
        agent.reload_text(&json!({"listeners": [http("api", &two)]}).to_string(), "need a restart").await;
    };
    assert_eq!(tokio::join!(slow, remove).0.unwrap().status, 200, "a removed listener drains");

    node.program.kill();
    node.restart();
    node.ready().await;
    node.routes("api", 200).await;
    assert_eq!(served_by(&node, "web").await, "502");
}

#[tokio::test]
async fn a_changed_listener_keeps_its_public_port() {
    let first = free_ports(4);
    let range = format!("--proxy.ports.range={first}-{}", first + 3);
    let node = cluster(piko(), 1, &[&range]).await.remove(0);
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let listener = |service| json!([{"endpoint_id": "db", "protocol": "tcp", "addr": http("", service)["addr"], "remote_port": "auto"}]);
    let agent = Agent::start(&node, listener(&one)).await;
    let port = node.status("/status/claims").await[0]["port"].as_u64().unwrap() as u16;
    agent.reload(listener(&two)).await;
    eventually("the port reaches the new service", || async {
        get(([127, 0, 0, 1], port).into(), "/", &[]).await.unwrap().text().contains("two").then_some(())
    })
    .await;
}

/// Both the requests and the responses exceed the window of the control stream.
#[tokio::test]
async fn many_listeners_register_at_startup_and_on_reload() {
    let node = cluster(piko(), 1, &["--tunnel.stream-window=64KiB"]).await.remove(0);
    let service = Service::start("one").await;
    let listeners = |names: std::ops::Range<usize>| {
        names.map(|n| http(&format!("a{n:0127}"), &service)).collect::<Value>()
    };
    let agent = Agent::start(&node, listeners(0..700)).await;
    agent.reload(listeners(700..1401)).await;
    for n in (700..1401).step_by(BATCH) {
        node.routes(&format!("a{n:0127}"), 200).await;
    }
    assert!(!node.program.log().contains("agent disconnected"));
}

#[tokio::test]
async fn thousands_of_listeners_register_at_startup_and_on_reload() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let service = Service::start("one").await;
    let listeners =
        |count: usize| (0..count).map(|n| http(&format!("a{n:060}"), &service)).collect::<Value>();
    let agent = Agent::start(&node, listeners(4000)).await;
    agent.reload(listeners(8000)).await;
    registered(&node, 8000).await;
    node.routes(&format!("a{:060}", 7999), 200).await;
    assert!(!node.program.log().contains("agent disconnected"));
}
