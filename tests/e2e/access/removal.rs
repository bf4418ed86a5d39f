//! The removal of a port's key or CA, which closes what it opened or fails aloud.

mod links;
mod policies;
mod tunnels;

use std::net::SocketAddr;
use std::path::PathBuf;

use piko_net::tls::{ClientTls, ClientTlsConfig};
use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::go_agent::GoAgent;
use piko_test_support::program::{Node, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::certificates::tls::Files;
use crate::piko;
use crate::tokens::{KEY, bearer, token_for};

const NEXT_KEY: &str = "the-key-after-the-leak-0123456789";
const WEBSOCKET: &str = "GET /ws HTTP/1.1\r\nhost: web.test\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-version: 13";
const EVENTS: &str = "GET /status/events/stream HTTP/1.1\r\nhost: localhost";

/// A configuration file, and the files that it names.
struct Setup(TempDir);

impl Setup {
    fn new() -> Setup {
        Setup(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Writes the configuration. Unless it has a section `admin`, that port has the key of the tests.
    fn write(&self, mut config: Value) {
        if config["admin"].is_null() {
            config["admin"] = json!({ "auth": { "hmac_secret_key": KEY }, "open_probes": true });
        }
        std::fs::write(self.path("server.yaml"), config.to_string()).unwrap();
    }

    fn start(&self, join: &[SocketAddr]) -> Node {
        Node::start(piko(), join, &["--config.path", &self.path("server.yaml")])
    }

    /// Creates a key, and returns a token of it for the endpoint `web`. `NAME.jwks.json` is its key set.
    fn new_key(&self, name: &str) -> String {
        assert!(run(piko(), &["token", "key", &self.path(name), "-a", "ES256"]).status.success());
        let issued = run(piko(), &["token", "new", "-k", &self.path(name), "-e", "web"]);
        String::from_utf8(issued.stdout).unwrap().trim().to_owned()
    }
}

fn admin_bearer() -> String {
    bearer(json!({ "piko": { "admin": "write" } }))
}

async fn reload(node: &Node) -> HttpResponse {
    send(node.admin, "POST", "/reload", &[("authorization", &admin_bearer())], Vec::new().into())
        .await
        .unwrap()
}

async fn reload_report(node: &Node) -> Value {
    let response = reload(node).await;
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).unwrap()
}

/// Sends a request, and returns the status of the response. Its body stays unread.
async fn exchange(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), head: &str) -> Option<u16> {
    stream.write_all(format!("{head}\r\n\r\n").as_bytes()).await.ok()?;
    let mut response = String::new();
    while !response.ends_with("\r\n\r\n") {
        response.push(within("the response arrives", stream.read_u8()).await.ok()?.into());
    }
    response.split(' ').nth(1)?.parse().ok()
}

/// Opens a connection, once its request gets this status.
async fn open(addr: SocketAddr, head: &str, status: u16) -> TcpStream {
    eventually("the connection is admitted", || async {
        let mut stream = TcpStream::connect(addr).await.ok()?;
        (exchange(&mut stream, head).await? == status).then_some(stream)
    })
    .await
}

/// Reads up to the first occurrence of `end`.
async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut received = Vec::new();
    while !received.ends_with(end.as_bytes()) {
        received.push(within("more data arrives", stream.read_u8()).await.unwrap());
    }
    String::from_utf8_lossy(&received).into_owned()
}

async fn assert_echoes(websocket: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    // This is a text frame whose mask is all zeros.
    websocket.write_all(b"\x81\x84\0\0\0\0open").await.unwrap();
    read_until(websocket, "open").await;
}

async fn closes(mut stream: impl AsyncRead + Unpin) {
    // A reset is a close too.
    let _ = within("the connection closes", stream.read_to_end(&mut Vec::new())).await;
}

/// Connects with the certificate of `client`, once the port listens.
async fn connect_tls(addr: SocketAddr, server: &Files, client: &Files) -> TlsStream<TcpStream> {
    let config = ClientTlsConfig {
        root_cas: Some(server.path("ca")),
        cert: Some(client.path("cert")),
        key: Some(client.path("key")),
        ..ClientTlsConfig::default()
    };
    let connector = TlsConnector::from(ClientTls::load(&config).unwrap().config);
    let stream = eventually("the port listens", || async { TcpStream::connect(addr).await.ok() }).await;
    connector.connect("localhost".try_into().unwrap(), stream).await.unwrap()
}

/// Writes the CAs of `trusted` to one file, and returns its path.
fn write_cas(server: &Files, trusted: &[&Files]) -> PathBuf {
    let cas: String =
        trusted.iter().map(|files| std::fs::read_to_string(files.path("ca")).unwrap()).collect();
    std::fs::write(server.path("clients"), cas).unwrap();
    server.path("clients")
}

fn mutual_tls(server: &Files, trusted: &[&Files]) -> Value {
    json!({ "cert": server.path("cert"), "key": server.path("key"), "client_cas": write_cas(server, trusted) })
}

#[tokio::test]
async fn replacing_the_key_of_agents_closes_their_tunnels() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    setup.write(json!({ "upstream": { "auth": { "hmac_secret_key": KEY } } }));
    let node = setup.start(&[]);
    node.ready().await;
    let token = token_for(&["web", "go"]);
    let _agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &["--connect.token", &token]);
    let header = format!("authorization: Bearer {token}\r\n");
    let go_agent = GoAgent::listen(node.upstream, "go", &header, service.addr).await.unwrap();
    node.routes("web", 200).await;
    node.routes("go", 200).await;
    assert_eq!(reload_report(&node).await["closed"], json!({ "tunnels": 0, "connections": 0 }));

    setup.write(json!({ "upstream": { "auth": { "hmac_secret_key": NEXT_KEY } } }));
    std::fs::write(setup.path("token"), admin_bearer().trim_start_matches("Bearer ")).unwrap();
    let url = format!("http://{}", node.admin);
    let output = run(piko(), &["reload", "--server.url", &url, "--token-file", &setup.path("token")]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("closed 2 tunnels and 0 client"), "{output:?}");
    go_agent.closed().await;
    node.routes("web", 502).await;
}

#[tokio::test]
async fn replacing_the_keys_of_clients_and_operators_closes_their_streams() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let config = |key: &str| {
        json!({
            "cluster": { "secret": "a secret of the tests" },
            "proxy": { "auth": { "hmac_secret_key": key } },
            "admin": { "auth": { "hmac_secret_key": key }, "open_probes": true },
        })
    };
    setup.write(config(KEY));
    let near = setup.start(&[]);
    near.ready().await;
    let far = setup.start(&[near.gossip]);
    far.ready().await;
    let _agent = agent(piko(), near.upstream, &format!("web/{}", service.addr), &[]);
    let upgrade = format!("{WEBSOCKET}\r\nauthorization: Bearer {}", token_for(&["web"]));
    let relayed = open(far.proxy, &upgrade, 101).await;
    let events = open(far.admin, &format!("{EVENTS}\r\nauthorization: {}", admin_bearer()), 200).await;

    setup.write(config(NEXT_KEY));
    reload_report(&far).await;
    closes(relayed).await;
    closes(events).await;
}

#[tokio::test]
async fn a_key_that_leaves_its_set_closes_its_tunnel_without_a_reload() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let token = setup.new_key("old");
    setup.new_key("new");
    let jwks = json!({ "endpoint": format!("file://{}", setup.path("old.jwks.json")), "cache_ttl": "100ms" });
    setup.write(json!({ "upstream": { "auth": { "jwks": jwks } } }));
    let node = setup.start(&[]);
    node.ready().await;
    let _agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &["--connect.token", &token]);
    node.routes("web", 200).await;

    std::fs::rename(setup.path("new.jwks.json"), setup.path("old.jwks.json")).unwrap();
    node.program.line_with("key, issuer or audience removed").await;
    node.routes("web", 502).await;
}

#[tokio::test]
async fn a_reload_applies_a_key_set_or_fails() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let bearer = format!("Bearer {}", setup.new_key("old"));
    setup.new_key("new");
    let set = setup.path("old.jwks.json");
    setup.write(json!({ "proxy": { "auth": { "jwks": { "endpoint": format!("file://{set}") } } } }));
    let node = setup.start(&[]);
    node.ready().await;
    let _agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &[]);
    let websocket = open(node.proxy, &format!("{WEBSOCKET}\r\nauthorization: {bearer}"), 101).await;

    for damaged in [r#"{"keys": []}"#, r#"{"keys": [{"kty"#, ""] {
        std::fs::write(&set, damaged).unwrap();
        let response = reload(&node).await;
        assert!(response.status == 422 && response.text().contains("old.jwks.json"), "{}", response.text());
    }
    std::fs::rename(setup.path("new.jwks.json"), &set).unwrap();
    reload_report(&node).await;
    let headers = [("host", "web.test"), ("authorization", &bearer)];
    assert_eq!(get(node.proxy, "/", &headers).await.unwrap().status, 401);
    closes(websocket).await;
}

#[tokio::test]
async fn removing_a_ca_closes_its_clients_and_no_others() {
    let setup = Setup::new();
    let service = Service::start("web").await;
    let kept = Files::make();
    let removed = Files::make();
    setup.write(json!({ "proxy": { "tls": mutual_tls(&kept, &[&kept, &removed]) } }));
    let node = setup.start(&[]);
    node.ready().await;
    let _agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &[]);
    node.program.line_with("agent connected").await;
    let request = "HEAD / HTTP/1.1\r\nhost: web.test";
    let mut other = connect_tls(node.proxy, &kept, &kept).await;
    let mut idle = connect_tls(node.proxy, &kept, &removed).await;
    let mut websocket = connect_tls(node.proxy, &kept, &removed).await;
    assert_eq!(exchange(&mut idle, request).await, Some(200));
    assert_eq!(exchange(&mut websocket, WEBSOCKET).await, Some(101));

    write_cas(&kept, &[]);
    let response = reload(&node).await;
    assert!(response.text().contains("client_cas of the proxy port"), "{}", response.text());

    write_cas(&kept, &[&kept]);
    reload_report(&node).await;
    closes(websocket).await;
    assert_eq!(exchange(&mut idle, request).await, None);
    assert_eq!(exchange(&mut other, request).await, Some(200));
}

#[tokio::test]
async fn removing_a_ca_closes_its_operators_without_a_reload() {
    let setup = Setup::new();
    let kept = Files::make();
    let removed = Files::make();
    setup.write(json!({ "admin": { "tls": mutual_tls(&kept, &[&kept, &removed]) } }));
    let node = setup.start(&[]);
    let mut events = connect_tls(node.admin, &kept, &removed).await;
    assert_eq!(exchange(&mut events, EVENTS).await, Some(200));
    write_cas(&kept, &[&kept]);
    closes(events).await;
}
