//! What `piko forward proxy` does to plain HTTP, and how a forwarder reaches the cluster.

use std::net::SocketAddr;

use piko_test_support::nginx::NginxProcess;
use piko_test_support::program::{Node, Program};
use piko_test_support::{eventually, free_addr, require, within};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::destinations::{agent, config, curl, guarded_nodes, proxy, site};
use crate::piko;
use crate::tokens::token_for;

/// A proxy to every port of 127.0.0.1.
struct Site {
    proxy: SocketAddr,
    _running: (Program, Program, Node, TempDir),
}

impl Site {
    async fn start() -> Site {
        let node = guarded_nodes(1).await.remove(0);
        let dir = TempDir::new().unwrap();
        let agent = agent(&node, &dir, json!([site(&["127.0.0.1:*".into()])])).await;
        let (proxy, forwarder) =
            proxy(&node, &["site", &format!("--connect.token={}", token_for(&["site"]))]).await;
        Site { proxy, _running: (forwarder, agent, node, dir) }
    }

    /// Sends `request`, in which `ORIGIN` stands for a new server. Returns the client's and the server's connection.
    async fn send(&self, request: &str) -> (TcpStream, TcpStream) {
        let origin = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = request.replace("ORIGIN", &origin.local_addr().unwrap().to_string());
        let mut client = TcpStream::connect(self.proxy).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        (client, within("a connection", origin.accept()).await.unwrap().0)
    }
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(within(end, stream.read_u8()).await.expect(&text).into());
    }
    text
}

async fn nginx() -> (SocketAddr, NginxProcess) {
    let addr = free_addr();
    let echo = "$http_host|$request_uri|$http_via|$http_max_forwards|$http_te|$http_upgrade";
    let config = format!("events {{}} http {{ server {{ listen {addr}; return 200 '{echo}'; }} }}");
    (addr, NginxProcess::start(config, addr).await)
}

#[tokio::test]
async fn nginx_accepts_forwarded_requests() {
    require!("curl", "nginx");
    let site = Site::start().await;
    let (to, _nginx) = nginx().await;
    for (flags, expected) in [
        ("-H Host:other", "1.1 piko|||"),
        ("-0 -H Host: -H Via:first", "first, 1.0 piko|||"),
        ("-X OPTIONS -H Max-Forwards:3", "1.1 piko|2||"),
        ("-H Max-Forwards:0", "1.1 piko|0||"),
        ("-H TE:gzip,trailers", "1.1 piko||trailers|"),
        ("-H Transfer-Encoding:chunked -d body", "1.1 piko|||"),
        ("-H Connection:upgrade -H Upgrade:h2c", "1.1 piko|||"),
    ] {
        let seen = curl(&format!("-x {} {flags} http://{to}/a?b", site.proxy)).await;
        assert_eq!(seen, format!("{to}|/a?b|{expected} 200"), "{flags}");
    }
    assert_eq!(curl(&format!("-x {} -X OPTIONS -H Max-Forwards:0 http://{to}", site.proxy)).await, " 200");
}

#[tokio::test]
async fn an_upgrade_passes_only_if_requested() {
    let site = Site::start().await;
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    let switched = format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\nhello");
    for scheme in ["http", "ws"] {
        let (mut client, mut server) =
            site.send(&format!("GET {scheme}://ORIGIN/ HTTP/1.1\r\n{upgrade}\r\n")).await;
        let request = read_until(&mut server, "\r\n\r\n").await;
        server.write_all(switched.as_bytes()).await.unwrap();
        for head in [request, read_until(&mut client, "hello").await] {
            assert!(upgrade.lines().all(|line| head.matches(line).count() == 1), "{head}");
        }
        client.write_all(b"<data>.").await.unwrap();
        assert_eq!(read_until(&mut server, ".").await, "<data>.");
    }
    let (mut client, mut server) = site.send("GET http://ORIGIN/ HTTP/1.1\r\n\r\n").await;
    read_until(&mut server, "\r\n\r\n").await;
    server.write_all(switched.as_bytes()).await.unwrap();
    assert!(read_until(&mut client, "\r\n").await.contains("502"));
}

#[tokio::test]
async fn many_headers_pass_and_a_sloppy_response_is_repaired() {
    let site = Site::start().await;
    let many = "X-Many: 1\r\n".repeat(150);
    let (mut client, mut server) = site.send(&format!("GET http://ORIGIN/ HTTP/1.1\r\n{many}\r\n")).await;
    assert!(read_until(&mut server, "\r\n\r\n").await.contains(&many));
    let sloppy = "X-Fold : a\r\n b\r\nContent-Length: 9\r\nTransfer-Encoding: chunked\r\n";
    server.write_all(format!("HTTP/1.1 200 OK\r\n{many}{sloppy}\r\n0\r\n\r\n").as_bytes()).await.unwrap();
    let head = read_until(&mut client, "\r\n\r\n").await;
    assert!(head.contains(&many) && head.contains("X-Fold: a b\r\n") && !head.contains("Length"), "{head}");
}

#[tokio::test]
async fn only_targets_are_percent_encoded() {
    require!("nginx");
    let site = Site::start().await;
    let (to, _nginx) = nginx().await;
    let body = "GET /<a>?\"b\" HTTP/1.1\r\n\r\n.";
    let post = format!(
        "POST http://ORIGIN/<a> HTTP/1.1\r\nLink: <a>\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let (mut client, mut server) =
        site.send(&format!("{post}GET http://{to}?q={{\"a\":1}} HTTP/1.1\r\n\r\n")).await;
    let seen = read_until(&mut server, body).await;
    assert!(seen.starts_with("POST /%3Ca%3E ") && seen.contains("Link: <a>"), "{seen}");
    server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    read_until(&mut client, "|/?q={%22a%22:1}|").await;
}

#[tokio::test]
async fn an_idle_connection_is_closed_without_a_reset() {
    let site = Site::start().await;
    let unused = TcpStream::connect(site.proxy).await.unwrap();
    let (used, mut server) = site.send("GET http://ORIGIN/ HTTP/1.1\r\n\r\n").await;
    read_until(&mut server, "\r\n\r\n").await;
    server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    for mut client in [unused, used] {
        within("the end", client.read_to_end(&mut Vec::new())).await.unwrap();
    }
}

#[tokio::test]
async fn failed_handshakes_are_logged_without_the_token() {
    require!("curl");
    let node = guarded_nodes(1).await.remove(0);
    let (addr, program) = proxy(&node, &[]).await;
    // Java truncates the length to one byte.
    let mut java = TcpStream::connect(addr).await.unwrap();
    java.write_all(format!("\x05\x01\x02\x01\x04site\x0f{}", "z".repeat(271)).as_bytes()).await.unwrap();
    for login in ["", "site:zzzz@"] {
        curl(&format!("-x http://{login}{addr} http://{}", free_addr())).await;
    }
    for part in ["255 bytes", r#""code":"unauthenticated""#, r#""code":"invalid_token""#] {
        eventually(part, || async { program.log().contains(part).then_some(()) }).await;
    }
    assert!(!program.log().contains("zzzz"));
}

#[tokio::test]
async fn a_forwarder_never_dials_itself() {
    require!("curl");
    let node = guarded_nodes(1).await.remove(0);
    // Proxy variables do not apply to the usual spellings of loopback.
    let url = format!("--connect.url=http://[::ffff:127.0.0.1]:{}", node.proxy.port());
    let args = |addr: SocketAddr, flag: &str| {
        ["forward", "proxy", &addr.to_string(), "site", flag].map(str::to_owned)
    };
    for scheme in ["http", "socks5h"] {
        let addr = free_addr();
        let variables =
            [("HTTP_PROXY", format!("{scheme}://localhost:{}", addr.port())), ("NO_PROXY", "none".into())];
        let program = Program::start_with(piko(), &args(addr, &url), &variables);
        eventually("it skips the proxy", || async { program.log().contains("itself").then_some(()) }).await;
        eventually("it listens", || async { TcpStream::connect(addr).await.ok() }).await;
        let response = curl(&format!("-x {addr} http://{}", free_addr())).await;
        assert!(response.contains("missing_authorization"), "{response}");
    }
    for flag in ["url", "proxy-url"] {
        let addr = free_addr();
        let mut program = Program::start(piko(), &args(addr, &format!("--connect.{flag}=http://{addr}")));
        assert!(!program.ended("it exits").await.success());
        assert!(program.log().contains("own address"), "{}", program.log());
    }
}

#[tokio::test]
async fn a_forwarder_sends_its_tenant_and_the_token_of_a_command() {
    let dir = TempDir::new().unwrap();
    for (mode, endpoint, tenant) in [
        ("tcp", "db", "globex"),
        ("tcp", "acme/db", "acme"),
        ("udp", "acme/db", "acme"),
        ("-", "acme/db", "acme"),
    ] {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = free_addr().to_string();
        let url = format!("http://{}", node.local_addr().unwrap());
        let connect = json!({"url": url, "tenant_id": "globex", "token_command": ["echo", "fetched"]});
        let file = config(&dir, "forward.yaml", &json!({"connect": connect}));
        let (command, listen) = if mode == "-" { ("tcp", mode) } else { (mode, addr.as_str()) };
        let program =
            Program::start(piko(), &["forward", command, listen, endpoint, &file].map(str::to_owned));
        eventually("it listens", || async {
            (mode == "-" || program.log().contains("forwarding")).then_some(())
        })
        .await;
        let _client = TcpStream::connect(&addr).await;
        std::net::UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"x", &addr).unwrap();
        let head = read_until(&mut within("a dial", node.accept()).await.unwrap().0, "\r\n\r\n").await;
        for part in ["/db HTTP", "Bearer fetched", &format!("x-piko-tenant-id: {tenant}")] {
            assert!(head.contains(part), "{mode} {endpoint}: {head}");
        }
    }
}
