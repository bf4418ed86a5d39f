//! Habits of real clients and services.

use std::sync::Arc;

use piko_net::tls::{ClientTls, ClientTlsConfig};
use piko_test_support::client::get;
use piko_test_support::http2::{END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, block, frame};
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::within;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::NamedGroup;

use crate::agent::destinations::config;
use crate::agent::warnings::logs;
use crate::certificates::tls::Files;
use crate::piko;
use crate::tokens::{KEY, token_for};

/// Accepts one request, and returns its head.
async fn serve(service: &TcpListener, response: &str) -> String {
    let mut stream = within("a request", service.accept()).await.unwrap().0;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    stream.write_all(format!("{response}\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
    head
}

#[tokio::test]
async fn header_names_are_capitalized_unless_the_listener_objects() {
    for (lowercase, host, own) in
        [(false, "\nHost:", "\nSec-WebSocket-Protocol:"), (true, "\nhost:", "\nsec-websocket-protocol:")]
    {
        let node = cluster(piko(), 1, &[]).await.remove(0);
        let dir = tempfile::tempdir().unwrap();
        let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = json!({
            "endpoint_id": "app", "addr": service.local_addr().unwrap(), "lowercase_headers": lowercase,
            "health": {"http": {"path": "/"}, "interval": "10m", "timeout": "1m"},
        });
        let file = json!({"connect": {"url": format!("http://{}", node.upstream)}, "listeners": [listener]});
        let _agent = Program::start(piko(), &["agent".into(), config(&dir, "agent.yaml", &file)]);
        assert!(serve(&service, "HTTP/1.1 200 OK").await.contains(host), "the health check");
        node.upstreams(1).await;
        let headers = [("x-piko-endpoint", "app"), ("sec-websocket-protocol", "p"), ("x-piko-note", "n")];
        let (head, _) = tokio::join!(serve(&service, "HTTP/1.1 200 OK"), get(node.proxy, "/", &headers));
        assert!([host, own, "\nx-piko-note:"].iter().all(|name| head.contains(name)), "{head}");
    }
}

#[tokio::test]
async fn a_refused_response_is_logged_with_its_cause() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let agent = agent(
        piko(),
        node.upstream,
        &format!("app/{}", service.local_addr().unwrap()),
        &["--log.level=debug"],
    );
    node.upstreams(1).await;
    for (head, cause) in [
        ("HTTP/1.1 999 No", "status 999"),
        ("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked", "an HTTP/1.0 response"),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked", "is repeated"),
    ] {
        let (_, response) =
            tokio::join!(serve(&service, head), get(node.proxy, "/", &[("x-piko-endpoint", "app")]));
        assert_eq!(response.unwrap().status, 502);
        logs(&agent, cause).await;
    }
}

#[tokio::test]
async fn a_loop_ends_and_a_chain_of_gateways_does_not() {
    let outer = cluster(piko(), 1, &[]).await.remove(0);
    let inner = cluster(piko(), 1, &[]).await.remove(0);
    let service = Service::start("end").await;
    let _outer = agent(piko(), outer.upstream, &format!("chain/{0},loop/{0}", inner.proxy), &[]);
    let _inner = agent(piko(), inner.upstream, &format!("chain/{},loop/{}", service.addr, outer.proxy), &[]);
    tokio::join!(outer.upstreams(2), inner.upstreams(2));
    assert_eq!(get(outer.proxy, "/", &[("host", "chain.example.com")]).await.unwrap().status, 200);
    let looped = get(outer.proxy, "/", &[("host", "loop.example.com")]).await.unwrap();
    assert!(looped.status == 508 && looped.text().contains("loop_detected"), "{}", looped.text());
}

#[tokio::test]
async fn retries_and_fallbacks_do_not_multiply_a_loop() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plugins/actor.wasm");
    let file = json!({"plugins": [{"name": "f", "path": path, "timeout": "1s", "config": "f"}]});
    let dir = tempfile::tempdir().unwrap();
    let node = cluster(piko(), 1, &[&config(&dir, "server.yaml", &file)]).await.remove(0);
    let _agent = agent(piko(), node.upstream, &format!("app/{0},standby/{0}", node.proxy), &[]);
    node.upstreams(2).await;
    for script in [("x-f", "set-fallbacks standby"), ("x-f-retry", "with-body")] {
        let headers = [("host", "app.example.com"), ("x-f-retry-limit", "1"), script];
        let response = get(node.proxy, "/", &headers).await.unwrap();
        assert_eq!(response.status, 508);
    }
    // Only the first two passes reroute, with two attempts each, so each script reaches the limit at most four times.
    let ends = node.metric(r#"piko_proxy_errors_total{code="loop_detected"}"#).await;
    assert!((2.0..=8.0).contains(&ends), "{ends}");
}

#[tokio::test]
async fn a_target_that_h2_refuses_is_logged() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let head =
        block(&[(":method", "GET"), (":scheme", "http"), (":authority", "a"), (":path", "/?q=\"a\">0")]);
    let request =
        [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(HEADERS, END_HEADERS | END_STREAM, 1, &head)].concat();
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    client.write_all(&request).await.unwrap();
    logs(&node.program, "malformed HTTP/2 requests refused").await;
}

#[tokio::test]
async fn a_tls_client_may_half_close_without_close_notify() {
    let files = Files::make();
    let service = Service::start("served").await;
    let node = Node::start(
        piko(),
        &[],
        &[&files.flag("proxy.tls.cert", "cert"), &files.flag("proxy.tls.key", "key")],
    );
    node.ready().await;
    let _agent = agent(piko(), node.upstream, &format!("app/{}", service.addr), &[]);
    node.upstreams(1).await;
    let mut client = connect(node.proxy).await;
    client
        .write_all(b"GET /slow/100 HTTP/1.1\r\nHost: app.example.com\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    client.get_mut().0.shutdown().await.unwrap();
    let mut response = Vec::new();
    let _ = within("the response", client.read_to_end(&mut response)).await;
    assert!(response.starts_with(b"HTTP/1.1 200"), "{}", response.escape_ascii());
}

async fn connect(addr: std::net::SocketAddr) -> tokio_rustls::client::TlsStream<TcpStream> {
    let tls = ClientTls::load(&ClientTlsConfig { insecure_skip_verify: true, ..ClientTlsConfig::default() })
        .unwrap();
    let stream = TcpStream::connect(addr).await.unwrap();
    TlsConnector::from(Arc::clone(&tls.config))
        .connect("localhost".try_into().unwrap(), stream)
        .await
        .unwrap()
}

/// The client's configuration is that of agents and of other nodes.
#[tokio::test]
async fn clients_tunnels_and_peer_links_get_a_post_quantum_key_exchange() {
    let files = Files::make();
    let flags = ["proxy", "upstream"]
        .map(|port| ["cert", "key"].map(|file| files.flag(&format!("{port}.tls.{file}"), file)));
    let secret = format!("--cluster.secret={KEY}");
    let node = Node::start(
        piko(),
        &[],
        &flags.iter().flatten().chain([&secret]).map(String::as_str).collect::<Vec<_>>(),
    );
    node.ready().await;
    for port in [node.proxy, node.upstream, node.peer] {
        let group = connect(port).await.get_ref().1.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), NamedGroup::X25519MLKEM768);
    }
}

#[tokio::test]
async fn a_token_flag_overrides_the_environment() {
    let node = cluster(piko(), 1, &[&format!("--upstream.auth.hmac-secret-key={KEY}")]).await.remove(0);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, token_for(&["dev"])).unwrap();
    let args = format!(
        "agent --endpoints=dev/1 --connect.url=http://{} --connect.token-file={}",
        node.upstream,
        file.path().display()
    );
    let args: Vec<_> = args.split(' ').map(str::to_owned).collect();
    let _agent = Program::start_with(piko(), &args, &[("PIKO_CONNECT_TOKEN", token_for(&["other"]))]);
    node.upstreams(1).await;
}
