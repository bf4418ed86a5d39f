//! Who may use the admin port: token scopes, open probes and revocation, and the report of a reload.

use bytes::Bytes;
use piko_test_support::client::{HttpResponse, send};
use piko_test_support::program::Node;
use piko_test_support::{eventually, within};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cli::config_input::WorkDir;
use crate::piko;
use crate::tokens::{KEY, sign};

const SECRET: &str = "--cluster.secret=fedcba9876543210fedcba9876543210";

fn token(flags: &str) -> String {
    let made = WorkDir::with(&[("key", KEY)]).run(&format!("token new --key-file key {flags}"), &[]);
    assert_eq!(made.code, Some(0), "{made:?}");
    made.stdout.trim().to_owned()
}

/// `line` is a method and a target. An empty token is not sent.
async fn request(node: &Node, line: &str, token: &str) -> HttpResponse {
    let (method, target) = line.split_once(' ').unwrap();
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let headers = if token.is_empty() { &[][..] } else { &headers };
    send(node.admin, method, target, headers, Bytes::new()).await.unwrap()
}

async fn wait_for(node: &Node, line: &str, token: &str) {
    eventually(line, || async { (request(node, line, token).await.status == 200).then_some(()) }).await;
}

/// Starts the nodes `a` and `b`.
async fn cluster(flags: &[&str], token: &str) -> [Node; 2] {
    let a = Node::start(piko(), &[], &[flags, &[SECRET, "--cluster.node-id=a"]].concat());
    let b = Node::start(piko(), &[a.gossip], &[flags, &[SECRET, "--cluster.node-id=b"]].concat());
    for node in [&a, &b] {
        eventually("the port is open", || async { TcpStream::connect(node.admin).await.ok() }).await;
    }
    wait_for(&a, "GET /ready?forward=b", token).await;
    wait_for(&b, "GET /ready?forward=a", token).await;
    [a, b]
}

#[tokio::test]
async fn read_token_changes_nothing_on_any_node() {
    let read = token("--admin read");
    let write = token("--admin=write");
    let unscoped = token("--admin");
    let [a, _b] = cluster(&[&format!("--admin.auth.hmac-secret-key={KEY}")], &read).await;
    for line in ["GET /metrics", "HEAD /health", "GET /status/overview", "GET /status/events"] {
        assert_eq!(request(&a, line, &read).await.status, 200, "{line}");
    }
    for line in [
        "POST /reload?",
        "POST /drain?",
        "DELETE /drain?",
        "POST /tunnels/kick?id=1&",
        "POST /revocations?id=x&",
        "POST /revoked?",
        "GET /status/upstream/tunnels/1/requests?",
    ] {
        for line in [line.to_owned(), format!("{line}forward=b")] {
            let response = request(&a, &line, &read).await;
            assert_eq!(
                (response.status, response.header("x-piko-error")),
                (403, "insufficient_scope"),
                "{line}"
            );
        }
    }
    for token in [&write, &unscoped] {
        assert_eq!(request(&a, "DELETE /drain?forward=b", token).await.status, 200);
    }
    let unknown = sign(json!({ "piko": { "admin": "all" } }));
    assert_eq!(request(&a, "GET /health", &unknown).await.status, 403);
    let shown = WorkDir::with(&[("token", &read)]).run("token show token", &[]);
    assert!(shown.stdout.contains("admin       read\n"), "{shown:?}");
}

#[tokio::test]
async fn open_port_forwards_no_replication_message() {
    let [a, b] = cluster(&[], "").await;
    let entry = json!({ "kind": "id", "value": "x", "revoked_at": 1 }).to_string();
    let entry: String = entry.bytes().map(|byte| format!("%{byte:02X}")).collect();
    assert_eq!(request(&a, &format!("POST /revoked?{entry}&forward=b"), "").await.status, 404);
    assert_eq!(request(&b, "GET /status/revocations", "").await.text(), "[]");
}

#[tokio::test]
async fn revocation_ends_the_event_streams_of_its_token() {
    let reader = sign(json!({ "piko": { "admin": "read" } }));
    let write = token("--admin write");
    let [a, b] = cluster(&[&format!("--admin.auth.hmac-secret-key={KEY}")], &write).await;
    let mut streams = Vec::new();
    for token in [&reader, &write] {
        let mut socket = TcpStream::connect(a.admin).await.unwrap();
        let head = format!(
            "GET /status/events/stream HTTP/1.0\r\nhost: localhost\r\nauthorization: Bearer {token}\r\n\r\n"
        );
        socket.write_all(head.as_bytes()).await.unwrap();
        read_until(&mut socket, "id: ").await;
        streams.push(socket);
    }
    let line = format!("POST /revocations?fingerprint={}", piko_auth::fingerprint(&reader));
    assert_eq!(request(&b, &line, &write).await.status, 200);
    let mut rest = String::new();
    within("the stream ends", streams[0].read_to_string(&mut rest)).await.unwrap();
    assert!(!rest.contains("token.revoked"), "{rest}");
    read_until(&mut streams[1], "token.revoked").await;
}

async fn read_until(socket: &mut TcpStream, text: &str) {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(text) {
        assert_ne!(within(text, socket.read_buf(&mut received)).await.unwrap(), 0, "the stream ended");
    }
}

#[tokio::test]
async fn reload_opens_probes_and_reports_weakened_guards() {
    let config = |open: bool, network: &str| {
        let admin = json!({ "auth": { "hmac_secret_key": KEY }, "open_probes": open });
        json!({ "admin": admin, "proxy": { "endpoints": { "app": { "access": { "allow_ips": [network] } } } } })
            .to_string()
    };
    let dir = WorkDir::with(&[("a.yaml", &config(false, "10.8.0.0/16"))]);
    let write = token("--admin write");
    let node = Node::start(piko(), &[], &[&format!("--config.path={}", dir.path().join("a.yaml").display())]);
    eventually("the port is open", || async { TcpStream::connect(node.admin).await.ok() }).await;
    wait_for(&node, "GET /ready", &write).await;
    assert_eq!(request(&node, "GET /health", "").await.status, 401);
    let reload =
        || dir.run(&format!("reload --server.url=http://{}", node.admin), &[("PIKO_STATUS_TOKEN", &write)]);

    dir.write("a.yaml", &config(true, "10.8.0.0/1"));
    let output = reload().stdout;
    let warning = "weakened a guard: proxy.endpoints.app.access.allow_ips allows more";
    assert!(output.contains(warning) && output.contains("admin.open_probes"), "{output}");
    eventually("the node logs it", || async { node.program.log().contains(warning).then_some(()) }).await;
    assert_eq!(reload().stdout, "reloaded\n");

    for (line, status) in [
        ("GET /health", 200),
        ("HEAD /ready", 200),
        ("GET /ready?forward=b", 401),
        ("POST /health", 401),
        ("GET /metrics", 401),
        ("GET /status/node", 401),
    ] {
        assert_eq!(request(&node, line, "").await.status, status, "{line}");
    }
}
