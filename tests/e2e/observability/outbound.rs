//! The node's outbound HTTP client, as key set fetches and trace exports use it.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_test_support::client::get;
use piko_test_support::program::Node;
use piko_test_support::{eventually, free_addr};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::certificates::tls::Files;
use crate::piko;

/// An HTTP server that records request heads. It also serves as a forward proxy, since it ignores the host.
struct Server {
    addr: SocketAddr,
    heads: Arc<Mutex<Vec<String>>>,
    _task: AbortOnDropHandle<()>,
}

impl Server {
    async fn start() -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let recorded = heads.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|read| read > 2) {}
                let (status, body) = respond(head.split(' ').nth(1).unwrap_or_default());
                recorded.lock().push(head);
                let response = format!(
                    "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                let _ = stream.write_all(response.as_bytes()).await;
                // Closing with an unread request body would reset the connection.
                let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
            }
        });
        Server { addr, heads, _task: AbortOnDropHandle::new(task) }
    }

    async fn request(&self, start: &str) -> String {
        eventually(start, || async { self.heads.lock().iter().find(|head| head.starts_with(start)).cloned() })
            .await
    }
}

fn respond(target: &str) -> (&'static str, String) {
    let keys: serde_json::Value =
        serde_json::from_str(include_str!("../../../crates/auth/src/testdata/keys.json")).unwrap();
    match target {
        "/moved" => ("302 Found\r\nlocation: /keys", String::new()),
        "/loop" => ("302 Found\r\nlocation: /loop", String::new()),
        "/large" => ("200 OK", " ".repeat(2 << 20)),
        "/custom/v1/traces" => ("404 Not Found", String::new()),
        _ if target.ends_with("/keys") => ("200 OK", serde_json::json!({ "keys": [keys["ec"]] }).to_string()),
        _ => ("200 OK", String::new()),
    }
}

fn node(url: &str, more: &[&str], variables: &[(&str, String)]) -> Node {
    Node::start_with(
        piko(),
        &[],
        &[&[&*format!("--proxy.auth.jwks.endpoint={url}")], more].concat(),
        variables,
    )
}

async fn logs(node: &Node, message: &str) {
    eventually(message, || async { node.program.log().contains(message).then_some(()) }).await;
}

#[tokio::test]
async fn a_fetch_follows_redirects_and_sends_credentials_and_a_user_agent() {
    let server = Server::start().await;
    // A loopback host bypasses the proxy.
    let proxy = [("HTTP_PROXY", format!("http://{}", free_addr()))];
    let node = node(&format!("http://anna:hunter2@{}/moved", server.addr), &[], &proxy);
    node.ready().await;
    let head = server.request("GET /keys ").await;
    assert!(head.contains("authorization: Basic YW5uYTpodW50ZXIy\r\n"), "{head}");
    assert!(head.contains(concat!("user-agent: piko/", env!("CARGO_PKG_VERSION"), "\r\n")), "{head}");
    assert!(!node.program.log().contains("hunter2"));
}

#[tokio::test]
async fn a_fetch_uses_the_proxy_variables_and_a_token_file() {
    let proxy = Server::start().await;
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "\u{FEFF}service-account\r\n").unwrap();
    let flag = format!("--proxy.auth.jwks.token-file={}", token.path().display());
    let node =
        node("http://issuer.invalid/keys", &[&flag], &[("HTTP_PROXY", format!("http://{}", proxy.addr))]);
    node.ready().await;
    let head = proxy.request("GET http://issuer.invalid/keys ").await;
    assert!(head.contains("authorization: Bearer service-account\r\n"), "{head}");
}

#[tokio::test]
async fn a_failed_fetch_logs_its_cause() {
    let server = Server::start().await;
    let files = Files::make();
    let tls = [files.flag("admin.tls.cert", "cert"), files.flag("admin.tls.key", "key")];
    let private = Node::start(piko(), &[], &tls.each_ref().map(String::as_str));
    let https = format!("https://{}/missing", private.admin);
    let ca = files.flag("proxy.auth.jwks.tls.root-cas", "ca");
    logs(&private, "node started").await;
    for (url, flags, cause) in [
        (format!("http://{}/keys", free_addr()), &[][..], "Connection refused"),
        (format!("http://{}/loop", server.addr), &[], "more than 5 redirects"),
        (format!("http://{}/large", server.addr), &[], "larger than 1048576 bytes"),
        (https.clone(), &[], "name its certificate in tls.root_cas"),
        (https, &[ca.as_str()], "responded with 404"),
    ] {
        logs(&node(&url, flags, &[]), cause).await;
    }
}

#[tokio::test]
async fn otel_variables_configure_the_exporter() {
    let collector = Server::start().await;
    for (base, target) in [("/otlp", "/otlp/v1/traces"), ("/custom", "/custom")] {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{}{base}", collector.addr)),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip".into()),
            ("OTEL_EXPORTER_OTLP_HEADERS", "x-team=k%C3%B6ln, not a name=1".into()),
            ("OTEL_TRACES_SAMPLER", "always_on".into()),
        ];
        let node = Node::start_with(piko(), &[], &[], &variables);
        node.ready().await;
        get(node.proxy, "/", &[]).await.unwrap();
        let head = collector.request(&format!("POST {target} ")).await;
        assert!(head.contains("content-encoding: gzip\r\n"), "{head}");
        assert!(head.contains("x-team: köln\r\n"), "{head}");
    }
}
