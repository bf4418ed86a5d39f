//! What an agent's listener can declare: IP lists, logins, several users, routes and priorities.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::Request;
use piko_test_support::client::{HttpResponse, get};
use piko_test_support::program::{Node, Program, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;
use crate::tunnels::tcp::forward;

/// Starts `piko agent` with these space-separated arguments.
fn agent(upstream: SocketAddr, args: &str) -> Program {
    let args = format!("agent {args} --connect.url=http://{upstream} --inspect.disable");
    Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>())
}

fn agent_with_listeners(upstream: SocketAddr, dir: &TempDir, listeners: Value) -> Program {
    let file = dir.path().join("agent.yaml");
    std::fs::write(&file, json!({ "listeners": listeners }).to_string()).unwrap();
    agent(upstream, &format!("start --config.path={}", file.display()))
}

async fn request(node: &Node, endpoint: &str, path: &str) -> HttpResponse {
    get(node.proxy, path, &[("x-piko-endpoint", endpoint)]).await.unwrap()
}

/// The service's name and the path that it received.
async fn echoed(node: &Node, endpoint: &str, path: &str) -> String {
    let echo: Value = serde_json::from_slice(&request(node, endpoint, path).await.body).unwrap_or_default();
    format!("{} {}", echo["name"].as_str().unwrap_or_default(), echo["path"].as_str().unwrap_or_default())
}

/// Whether an HTTP service behind a TCP endpoint responds through `piko forward`.
async fn responds(port: SocketAddr) -> bool {
    get(port, "/", &[]).await.is_ok_and(|response| response.status == 200)
}

/// Waits until a node sends a run of requests for `web` to one service.
async fn all_traffic_reaches(node: &Node, name: &str) {
    eventually(&format!("all traffic reaches {name}"), || async {
        for _ in 0..20 {
            if echoed(node, "web", "/").await != format!("{name} /") {
                return None;
            }
        }
        Some(())
    })
    .await;
}

#[tokio::test]
async fn allow_ip_applies_through_one_node_and_two() {
    let nodes = cluster(piko(), 2, &["--proxy.trusted-proxies=10.0.0.1"]).await;
    let open = Service::start("open").await;
    let closed = Service::start("closed").await;
    let _agents = [
        format!("http closed {} --allow-ip 192.0.2.0/24", closed.addr),
        format!("tcp closed-db {} --allow-ip 192.0.2.0/24", closed.addr),
        format!("http open {} --allow-ip 192.0.2.0/24 --allow-ip 127.0.0.0/8", open.addr),
        format!("tcp open-db {} --allow-ip 127.0.0.0/8", open.addr),
    ]
    .map(|args| agent(nodes[0].upstream, &args));
    nodes[0].upstreams(4).await;
    for node in &nodes {
        node.routes("open", 200).await;
        node.routes("closed", 403).await;
        let forged = [("x-piko-endpoint", "closed"), ("x-forwarded-for", "192.0.2.1")];
        assert_eq!(get(node.proxy, "/", &forged).await.unwrap().header("x-piko-error"), "access_denied");

        let (port, _allowed) = forward(node.proxy, "open-db", &[]).await;
        eventually("the allowed client connects", || async { responds(port).await.then_some(()) }).await;
        let (port, denied) = forward(node.proxy, "closed-db", &[]).await;
        eventually("the other client is denied", || async {
            assert!(!responds(port).await);
            denied.log().contains("403: access denied").then_some(())
        })
        .await;
    }
    assert_eq!(closed.served(), 0);
}

#[tokio::test]
async fn unknown_login_is_refused() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let service = Service::start("web").await;
    let args = format!("http web {} --login staff --allow-email *@example.com", service.addr);
    let mut agent = agent(node.upstream, &args);
    assert!(!agent.ended("the agent exits").await.success());
    let log = agent.log();
    assert!(log.contains("invalid_policy") && log.contains("staff"), "{log}");
    assert_ne!(request(&node, "web", "/").await.status, 200);
    assert_eq!(service.served(), 0);
}

/// Acts as a node that sends a request to endpoint `web`, and only then `confirmation`. Returns the request's status.
async fn request_before_confirmation(listener: &TcpListener, confirmation: Value) -> Option<u16> {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let upgraded = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: piko-tunnel\r\nx-piko-node-id: old\r\n\r\n";
    stream.write_all(upgraded.as_bytes()).await.unwrap();
    let (node, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let mut node = node.ready().await.unwrap();
    let control = Request::post("http://agent/piko/v1/control").body(()).unwrap();
    let (response, mut control) = node.send_request(control, false).unwrap();
    let mut messages = response.await.unwrap().into_body();
    messages.data().await.unwrap().unwrap();

    let mut node = node.ready().await.unwrap();
    let early = Request::get("http://web/").header("x-piko-listener", "web").body(()).unwrap();
    let (response, _stream) = node.send_request(early, true).unwrap();
    // Gives a faulty agent time to serve the request. A correct one passes with any delay.
    tokio::time::sleep(Duration::from_millis(200)).await;
    control.send_data(Bytes::from(format!("{confirmation}\n")), false).unwrap();
    response.await.ok().map(|response| response.status().as_u16())
}

#[tokio::test]
async fn requests_are_served_only_once_the_node_confirms_the_policy() {
    let service = Service::start("web").await;
    let args = format!("http web {} --allow-ip 192.0.2.0/24 --priority 1", service.addr);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut unconfirmed = agent(listener.local_addr().unwrap(), &args);
    let status = request_before_confirmation(&listener, json!({"type": "listening", "id": 0}));
    assert_eq!(within("the tunnel ends", status).await, None);
    assert!(!unconfirmed.ended("the agent exits").await.success());
    assert!(unconfirmed.log().contains("node old did not confirm allow_ips"), "{}", unconfirmed.log());
    assert_eq!(service.served(), 0);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let confirmed = agent(listener.local_addr().unwrap(), &args);
    let confirmation = json!({"type": "listening", "id": 0, "policy_enforced": true});
    assert_eq!(within("a response", request_before_confirmation(&listener, confirmation)).await, Some(200));
    eventually("the agent warns", || async {
        confirmed.log().contains("did not confirm the priority").then_some(())
    })
    .await;
}

#[tokio::test]
async fn routes_select_the_service_and_basic_auth_takes_several_users() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let dir = tempfile::tempdir().unwrap();
    let site = Service::start("site").await;
    let api = Service::start("api").await;
    let routes = json!([
        {"path": "/api/v1", "addr": format!("http://{}/old", api.addr), "strip_prefix": true},
        {"path": "/api", "addr": api.addr, "strip_prefix": true},
    ]);
    let listeners = json!([
        {"endpoint_id": "web", "addr": site.addr, "routes": routes},
        {"endpoint_id": "mapped", "addr": site.addr, "routes": routes, "rewrite_responses": true},
        {"endpoint_id": "locked", "addr": site.addr, "routes": routes, "basic_auth": ["a:1", "b:2"]},
    ]);
    let _file = agent_with_listeners(node.upstream, &dir, listeners);
    let _flags = agent(node.upstream, &format!("http flags {} --route /api={}", site.addr, api.addr));
    node.upstreams(4).await;

    for (endpoint, path, expected) in [
        ("web", "/", "site /"),
        ("web", "/apis", "site /apis"),
        ("web", "/api?a=1", "api /?a=1"),
        ("web", "/%61pi/a%20b", "api /a%20b"),
        ("web", "/api/v1/users", "api /old/users"),
        ("flags", "/api/users", "api /api/users"),
    ] {
        assert_eq!(echoed(&node, endpoint, path).await, expected, "{endpoint} {path}");
    }
    for (endpoint, expected) in [("web", "</api/a> (<urn:a>)"), ("mapped", "</a> (<urn:a>)")] {
        let headers = [("x-piko-endpoint", endpoint), ("if", "</api/a> (<urn:a>)")];
        assert!(get(node.proxy, "/api/a", &headers).await.unwrap().text().contains(expected), "{endpoint}");
    }
    let served = site.served() + api.served();
    for path in ["/api/../admin", "/api/%2e%2e/admin", "/api/..%2fadmin", "/a/../api"] {
        assert_eq!(request(&node, "flags", path).await.status, 400, "{path}");
    }
    assert_eq!(site.served() + api.served(), served);

    // The service accepts an upgrade only on `/ws`.
    let mut upgrade = format!("ws://{}/api/ws", node.proxy).into_client_request().unwrap();
    upgrade.headers_mut().insert("x-piko-endpoint", "web".parse().unwrap());
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut socket, _) = tokio_tungstenite::client_async(upgrade, stream).await.unwrap();
    socket.send(Message::text("hello")).await.unwrap();
    assert_eq!(within("the echo", socket.next()).await.unwrap().unwrap(), Message::text("hello"));

    // a:1, b:2 and a:2.
    for (credentials, status) in [("Basic YTox", 200), ("Basic Yjoy", 200), ("Basic YToy", 401)] {
        let headers = [("x-piko-endpoint", "locked"), ("authorization", credentials)];
        assert_eq!(get(node.proxy, "/api", &headers).await.unwrap().status, status, "{credentials}");
    }
}

/// Runs a preferred agent on the first of two nodes, and a standby on `standby_node`.
async fn standby_takes_over_and_hands_back(standby_node: usize) {
    let nodes = cluster(piko(), 2, &[]).await;
    let main = Service::start("main").await;
    let spare = Service::start("spare").await;
    let converge = async |name: &str| {
        for node in &nodes {
            all_traffic_reaches(node, name).await;
        }
    };
    let _standby = agent(nodes[standby_node].upstream, &format!("http web {} --priority 1", spare.addr));
    converge("spare").await;

    let mut preferred = agent(nodes[0].upstream, &format!("http web {}", main.addr));
    converge("main").await;

    main.respond_with(503);
    converge("spare").await;
    main.respond_with(0);
    converge("main").await;

    preferred.kill();
    converge("spare").await;
}

#[tokio::test]
async fn standby_on_the_same_node() {
    standby_takes_over_and_hands_back(0).await;
}

#[tokio::test]
async fn standby_on_another_node() {
    standby_takes_over_and_hands_back(1).await;
}
