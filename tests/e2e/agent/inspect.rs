//! The agent's request inspector: capture, redaction, access control and CLI.

use std::net::SocketAddr;

use bytes::Bytes;
use piko_test_support::client::{HttpResponse, get, send};
use piko_test_support::program::{Node, Program, agent, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, installed, require, within};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "web");

/// A node, a service, and an agent with an inspector.
struct Fixture {
    node: Node,
    service: Service,
    agent: Program,
    at: SocketAddr,
}

/// Reads the inspector's address from the agent's log.
async fn inspector(agent: &Program) -> SocketAddr {
    eventually("the inspector's address in the log", || async {
        let log = agent.log();
        let (_, rest) = log.split_once("inspector on http://")?;
        let end = rest.find(|c: char| !(c.is_ascii_digit() || ".:".contains(c)))?;
        rest[..end].parse().ok()
    })
    .await
}

impl Fixture {
    async fn start(more: &[&str]) -> Fixture {
        let node = Node::start(piko(), &[], &[]);
        node.ready().await;
        let service = Service::start("one").await;
        let more = [&["--inspect.bind-addr=127.0.0.1:0", "--log.format=text"], more].concat();
        let agent = agent(piko(), node.upstream, &format!("web/{}", service.addr), &more);
        let at = inspector(&agent).await;
        node.routes("web", 200).await;
        let fixture = Fixture { node, service, agent, at };
        fixture.write("DELETE", "/api/requests", Bytes::new()).await;
        fixture
    }

    /// Sends a client request through the tunnel.
    async fn visit(
        &self,
        method: &str,
        path: &str,
        more: &[(&str, &str)],
        body: &'static [u8],
    ) -> HttpResponse {
        let headers = [&[ENDPOINT], more].concat();
        send(self.node.proxy, method, path, &headers, Bytes::from_static(body)).await.unwrap()
    }

    async fn read(&self, path: &str) -> Value {
        let response = get(self.at, path, &[]).await.unwrap();
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        serde_json::from_slice(&response.body).unwrap()
    }

    async fn write(&self, method: &str, path: &str, body: Bytes) -> HttpResponse {
        let token = self.read("/api/token").await["token"].as_str().unwrap().to_owned();
        send(self.at, method, path, &[("x-piko-inspect-token", &token)], body).await.unwrap()
    }

    /// Waits until the newest request matching `filter` completes, and returns it.
    async fn ended(&self, filter: &str) -> Value {
        eventually("a request that has ended", || async {
            let list = self.read(&format!("/api/requests?{filter}")).await;
            let one = list["requests"].get(0).filter(|one| !one["duration_ms"].is_null())?;
            Some(self.read(&format!("/api/requests/{}", one["id"])).await)
        })
        .await
    }
}

fn value<'a>(message: &'a Value, name: &str) -> Option<&'a str> {
    let rows = message["headers"].as_array()?;
    rows.iter().find(|row| row[0] == name)?[1].as_str()
}

#[tokio::test]
async fn request_is_captured_and_replayed_with_or_without_edits() {
    let fixture = Fixture::start(&[]).await;
    let json = ("content-type", "application/json");
    let secret = ("authorization", "Bearer real-token");
    let response = fixture.visit("POST", "/orders?a=1", &[json, secret], b"{\"n\": 1}").await;
    assert_eq!(response.status, 200);
    let one = fixture.ended("path=orders").await;
    assert_eq!((&one["method"], &one["status"], &one["kind"]), (&json!("POST"), &json!(200), &json!("http")));
    assert_eq!(one["path"], "/orders?a=1");
    assert_eq!(one["request"]["text"], "{\"n\": 1}");
    assert_eq!(one["response"]["text"], response.text(), "what the client got");
    assert_eq!(value(&one["request"], "authorization"), Some("Bearer ********"));
    assert_eq!(value(&one["request"], "x-piko-endpoint"), None, "internal headers are omitted");
    let path = format!("/api/requests/{}/replay", one["id"]);
    let again: Value =
        serde_json::from_slice(&fixture.write("POST", &path, Bytes::new()).await.body).unwrap();
    let received =
        |one: &Value| -> Value { serde_json::from_str(one["response"]["text"].as_str().unwrap()).unwrap() };
    let replayed = fixture.ended("path=orders").await;
    assert_eq!((&replayed["id"], &replayed["replay_of"]), (&again["id"], &one["id"]));
    let service = received(&replayed);
    assert_eq!(
        service["headers"]["authorization"],
        json!(["Bearer real-token"]),
        "the service got the real token"
    );
    assert_eq!((&service["path"], &service["body"]), (&json!("/orders?a=1"), &json!("{\"n\": 1}")));
    let edit = json!({"method": "PUT", "path": "/edited", "text": "new", "headers": [["x-a", "b"]]});
    let response = fixture.write("POST", &path, edit.to_string().into()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let service = received(&fixture.ended("path=edited").await);
    assert_eq!((&service["method"], &service["body"]), (&json!("PUT"), &json!("new")));
    assert_eq!(service["headers"]["x-a"], json!(["b"]));
    assert!(service["headers"].get("authorization").is_none());
    let command = get(fixture.at, &format!("/api/requests/{}/curl", one["id"]), &[]).await.unwrap().text();
    assert!(command.contains("-X 'POST'") && command.contains("--data-raw '{\"n\": 1}'"), "{command}");
    assert!(!command.contains("real-token"), "{command}");
    let har = fixture.read("/api/har?path=orders").await;
    assert_eq!(har["log"]["entries"].as_array().unwrap().len(), 2);
    assert!(!fixture.agent.log().contains("real-token"));
}

#[tokio::test]
async fn secrets_are_redacted_unless_enabled() {
    let everything = |fixture: &Fixture| {
        let at = fixture.at;
        async move {
            let mut all = String::new();
            for path in
                ["/api/requests", "/api/requests/2", "/api/requests/3", "/api/har", "/api/requests/2/curl"]
            {
                all += &get(at, path, &[]).await.unwrap().text();
            }
            all
        }
    };
    let visit = |fixture: &Fixture| {
        fixture.service.respond_with(200);
        let proxy = fixture.node.proxy;
        async move {
            let secrets = [
                ENDPOINT,
                ("authorization", "Basic hidden-1"),
                ("cookie", "a=hidden-2"),
                ("x-api-key", "hidden-3"),
                ("x-mine", "hidden-4"),
            ];
            get(proxy, "/?access_token=hidden-5", &secrets).await.unwrap()
        }
    };
    let fixture = Fixture::start(&["--inspect.redact=x-mine"]).await;
    visit(&fixture).await;
    fixture.ended("").await;
    let shown = everything(&fixture).await;
    assert!(shown.contains("********") && !shown.contains("hidden"), "{shown}");
    assert_eq!(
        fixture.read("/api/requests?text=hidden").await["requests"],
        json!([]),
        "search does not match secrets"
    );
    let open = Fixture::start(&["--inspect.redact=x-mine", "--inspect.show-secrets"]).await;
    visit(&open).await;
    open.ended("").await;
    let shown = everything(&open).await;
    assert!((1..6).all(|n| shown.contains(&format!("hidden-{n}"))), "{shown}");
}

#[tokio::test]
async fn only_local_same_origin_requests_are_served() {
    let fixture = Fixture::start(&[]).await;
    let own = format!("http://{}", fixture.at);
    let call = |method: &'static str, path: &'static str, headers: &[(&str, &str)]| {
        let headers: Vec<_> = headers.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        let at = fixture.at;
        async move {
            let headers: Vec<_> = headers.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
            send(at, method, path, &headers, Bytes::new()).await.unwrap()
        }
    };
    for path in ["/", "/inspect.js", "/api/requests", "/api/token"] {
        let good = call("GET", path, &[]).await;
        assert_eq!((good.status, good.header("cache-control")), (200, "no-store"), "{path}");
        assert!(good.header("content-security-policy").starts_with("default-src 'none'"), "{path}");
        assert_eq!(good.header("access-control-allow-origin"), "");
        let rebound = call("GET", path, &[("host", "evil.example:4040")]).await;
        assert_eq!(rebound.status, 421, "{path}");
        assert!(!rebound.text().contains("token\":"), "{}", rebound.text());
        let foreign = call("GET", path, &[("origin", "http://evil.example")]).await;
        assert_eq!(foreign.status, 403, "{path}");
        assert_eq!(call("GET", path, &[("origin", own.as_str())]).await.status, 200, "{path}");
    }
    assert_eq!(call("GET", "/api/token", &[("sec-fetch-site", "cross-site")]).await.status, 403);
    assert_eq!(call("DELETE", "/api/requests", &[]).await.status, 403, "no token");
    assert_eq!(call("DELETE", "/api/requests", &[("x-piko-inspect-token", "guess")]).await.status, 403);
    assert_eq!(call("POST", "/api/requests/1/replay", &[]).await.status, 403);
    assert_eq!(fixture.write("DELETE", "/api/requests", Bytes::new()).await.status, 200);
    assert_eq!(call("OPTIONS", "/api/requests", &[]).await.status, 403, "no preflight");
    let page = call("GET", "/", &[]).await.text();
    assert!(
        !page.contains("<script>") && !page.contains("://"),
        "nothing inline, nothing from elsewhere: {page}"
    );
}

#[tokio::test]
async fn oversized_body_is_truncated_and_flagged() {
    let fixture = Fixture::start(&["--inspect.max-body=1KiB"]).await;
    let response = fixture.visit("GET", "/bytes/100000", &[], b"").await;
    assert_eq!(response.body.len(), 100_000, "the client gets all of it");
    let one = fixture.ended("").await;
    let captured = &one["response"];
    assert_eq!(
        (&captured["kept"], &captured["size"], &captured["cut"]),
        (&json!(1024), &json!(100_000), &json!(true))
    );
    let raw = get(fixture.at, &format!("/api/requests/{}/response", one["id"]), &[]).await.unwrap();
    assert_eq!(raw.body, response.body[..1024]);
    assert_eq!(raw.header("content-type"), "application/octet-stream");
    fixture.visit("POST", "/upload", &[], &[b'x'; 5000]).await;
    let one = fixture.ended("path=upload").await;
    assert_eq!((&one["request"]["cut"], &one["request"]["incomplete"]), (&json!(true), &json!(false)));
    let refused = fixture.write("POST", &format!("/api/requests/{}/replay", one["id"]), Bytes::new()).await;
    assert!(refused.status == 409 && refused.text().contains("inspect.max_body"), "{}", refused.text());
}

#[tokio::test]
async fn failures_and_websocket_messages_are_captured() {
    let fixture = Fixture::start(&[]).await;
    let mut socket = TcpStream::connect(fixture.node.proxy).await.unwrap();
    let handshake = "GET /ws HTTP/1.1\r\nhost: a\r\nx-piko-endpoint: web\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
               sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    socket.write_all(handshake.as_bytes()).await.unwrap();
    // The text message `hey`, with a zero mask.
    socket.write_all(b"\x81\x83\0\0\0\0hey").await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"\x81\x03hey") {
        let read = within("the echo", socket.read_buf(&mut received)).await.unwrap();
        assert!(read > 0, "{}", String::from_utf8_lossy(&received));
    }
    drop(socket);
    let one = fixture.ended("path=ws").await;
    assert_eq!((&one["kind"], &one["status"]), (&json!("websocket"), &json!(101)));
    let raw = get(fixture.at, &format!("/api/requests/{}/response", one["id"]), &[]).await.unwrap();
    assert!(raw.body.starts_with(b"\x81\x03hey"), "{:?}", raw.body);
    assert_eq!(
        (&one["request"]["text"], &one["response"]["text"]),
        (&json!("text 3 B: hey\n"), &json!("text 3 B: hey\n"))
    );
    let found = list_requests(fixture.at, "text=hey&path=ws").await;
    assert_eq!(found["requests"][0]["id"], one["id"], "search sees unmasked frames");
    let broken = fixture.node.proxy;
    drop(fixture.service);
    let response = eventually("the service is gone", || async {
        let response = get(broken, "/gone", &[ENDPOINT]).await.unwrap();
        (response.status == 502).then_some(response)
    })
    .await;
    let list = list_requests(fixture.at, "status=error&path=gone").await;
    assert_eq!(list["requests"][0]["error"], response.header("x-piko-error"), "{list}");
}

async fn list_requests(at: SocketAddr, filter: &str) -> Value {
    let response = get(at, &format!("/api/requests?{filter}"), &[]).await.unwrap();
    serde_json::from_slice(&response.body).unwrap()
}

#[tokio::test]
async fn inspector_runs_only_when_enabled() {
    require!("ss");
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let service = Service::start("one").await;
    let url = format!("--connect.url=http://{}", node.upstream);
    let addr = service.addr.to_string();
    let start = |args: &[&str]| {
        let args: Vec<String> =
            args.iter().chain(&[&*url, "--log.format=text"]).map(|w| (*w).to_owned()).collect();
        Program::start(piko(), &args)
    };
    let by_hand = start(&["agent", "http", "by-hand", &addr]);
    node.routes("by-hand", 200).await;
    assert_eq!(get(inspector(&by_hand).await, "/", &[]).await.unwrap().status, 200);
    let off = start(&["agent", "http", "off", &addr, "--inspect.disable"]);
    let other = format!("--endpoints=other/{addr}");
    let configured = start(&["agent", &other]);
    for (agent, endpoint) in [(&off, "off"), (&configured, "other")] {
        node.routes(endpoint, 200).await;
        assert!(!agent.log().contains("inspector"), "{}", agent.log());
        let listening = std::process::Command::new(installed("ss")).args(["-ltnp"]).output().unwrap();
        let pid = format!("pid={},", agent.pid());
        assert!(!String::from_utf8_lossy(&listening.stdout).contains(&pid), "the node listens");
    }
    let open = run(piko(), &["agent", "http", "a", "1", "--inspect.bind-addr=0.0.0.0:4040"]);
    assert_eq!(open.status.code(), Some(78), "{open:?}");
    assert!(String::from_utf8_lossy(&open.stderr).contains("inspect.bind_addr"), "{open:?}");
}

#[tokio::test]
async fn cli_lists_and_replays_requests() {
    let fixture = Fixture::start(&[]).await;
    fixture.visit("POST", "/orders", &[("authorization", "Bearer real-token")], b"hello").await;
    let one = fixture.ended("path=orders").await;
    let id = one["id"].to_string();
    let url = format!("--url=http://{}", fixture.at);
    // Run on another thread, because the service runs on this one.
    let cli = |args: &[&str]| {
        let args: Vec<String> = args.iter().chain(&[&*url]).map(|arg| (*arg).to_owned()).collect();
        async move {
            let command = move || run(piko(), &args.iter().map(String::as_str).collect::<Vec<_>>());
            let output = tokio::task::spawn_blocking(command).await.unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        }
    };
    let list = cli(&["requests", "--path", "orders"]).await;
    assert!(list.contains("POST") && list.contains("200") && list.contains("/orders"), "{list}");
    assert_eq!(cli(&["requests", "--status", "5xx"]).await, "");
    let line: Value = serde_json::from_str(&cli(&["requests", "--json", "--path=orders"]).await).unwrap();
    assert_eq!(line["id"], one["id"]);
    let whole = cli(&["requests", &id]).await;
    assert!(whole.contains("authorization: Bearer ********") && whole.contains("\nhello\n"), "{whole}");
    let again: Value = serde_json::from_str(&cli(&["replay", &id, "--json"]).await).unwrap();
    assert_eq!((&again["replay_of"], &again["status"]), (&one["id"], &json!(200)));
    let mut args: Vec<String> = ["requests", "--follow", "--json"].map(str::to_owned).into();
    args.push(url.clone());
    let invalid = run(piko(), &["requests", "--status=many", &url]);
    assert!(
        !invalid.status.success() && String::from_utf8_lossy(&invalid.stderr).contains("404, 5xx"),
        "{invalid:?}"
    );
    let nobody = run(piko(), &["requests", "--url=http://127.0.0.1:1"]);
    assert_eq!(nobody.status.code(), Some(69), "{nobody:?}");
    let mut follow = tokio::process::Command::new(piko());
    let mut follow =
        follow.args(&args).stdout(std::process::Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = tokio::io::BufReader::new(follow.stdout.take().unwrap());
    fixture.visit("GET", "/followed", &[], b"").await;
    let mut line = String::new();
    while !line.contains("/followed") {
        line.clear();
        let read = lines.read_line(&mut line);
        assert!(within("the line of a request", read).await.unwrap() > 0);
    }
}

/// `--follow` reports a slow request that newer ones pushed past `--limit`, and exits when stdout is closed.
#[tokio::test]
async fn follow_reports_slow_requests_and_exits_on_closed_stdout() {
    let fixture = Fixture::start(&[]).await;
    let mut follow = tokio::process::Command::new(piko());
    follow.args(["requests", "--follow", "--limit=5", &format!("--url=http://{}", fixture.at)]);
    let mut follow = follow.stdout(std::process::Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = tokio::io::BufReader::new(follow.stdout.take().unwrap()).lines();
    let mut next = async || within("a line", lines.next_line()).await.unwrap().unwrap();
    fixture.visit("GET", "/first", &[], b"").await;
    assert!(next().await.contains("/first"));
    let mut slow = TcpStream::connect(fixture.node.proxy).await.unwrap();
    slow.write_all(b"GET /hold HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: web\r\n\r\n").await.unwrap();
    eventually("the slow request is under way", || async {
        fixture.read("/api/requests?path=hold").await["requests"].get(0).map(|_| ())
    })
    .await;
    for _ in 0..6 {
        fixture.visit("GET", "/quick", &[], b"").await;
    }
    for _ in 0..6 {
        assert!(next().await.contains("/quick"));
    }
    drop(slow);
    assert!(next().await.contains("/hold"));
    drop(lines);
    eventually("the command exits on closed stdout", || {
        let ended = follow.try_wait().unwrap();
        let more = fixture.visit("GET", "/more", &[], b"");
        async move {
            more.await;
            ended
        }
    })
    .await;
}

#[tokio::test]
async fn endpoints_have_no_url_until_a_node_reports_one() {
    let upstream = piko_test_support::free_addr();
    let flags = ["--inspect.bind-addr=127.0.0.1:0", "--log.format=text"];
    let agent = agent(piko(), upstream, "web/localhost:1", &flags);
    let at = inspector(&agent).await;
    let first_endpoint = || async {
        let response = get(at, "/api/endpoints", &[]).await.unwrap();
        serde_json::from_slice::<Value>(&response.body).unwrap()["endpoints"][0].clone()
    };
    let before = first_endpoint().await;
    assert_eq!(before["endpoint"], "web", "{before}");
    assert!(before["service"].as_str().unwrap().contains("localhost:1"), "{before}");
    assert!(before["url"].is_null() && before["address"].is_null(), "{before}");

    let bind_addr = format!("--upstream.bind-addr={upstream}");
    let _node = Node::start(piko(), &[], &[&bind_addr, "--proxy.public-url=https://*.example.com"]);
    eventually("the URL that the node reports", || async {
        (first_endpoint().await["url"] == "https://web.example.com").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_api_escapes_bidirectional_controls_and_keeps_their_value() {
    let fixture = Fixture::start(&[]).await;
    fixture.visit("GET", "/reversed", &[("x-note", "a\u{202e}b")], b"").await;
    let one = fixture.ended("path=reversed").await;
    assert_eq!(value(&one["request"], "x-note"), Some("a\u{202e}b"));
    let text = get(fixture.at, &format!("/api/requests/{}", one["id"]), &[]).await.unwrap().text();
    assert!(text.contains(r"a\u202eb") && !text.contains('\u{202e}'), "{text:?}");
}

/// The body arrives only after the agent has found that its service is down.
#[tokio::test]
async fn a_webhook_that_the_service_missed_can_be_replayed() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let addr = piko_test_support::free_addr();
    let flags = ["--inspect.bind-addr=127.0.0.1:0", "--log.format=text"];
    let agent = agent(piko(), node.upstream, &format!("web/{addr}"), &flags);
    let at = inspector(&agent).await;
    node.upstreams(1).await;
    let mut client = tokio::net::TcpStream::connect(node.proxy).await.unwrap();
    client
        .write_all(b"POST /hook HTTP/1.1\r\nhost: web.example.com\r\ncontent-length: 12\r\n\r\n")
        .await
        .unwrap();
    agent.line_with("service_refused").await;
    client.write_all(b"invoice.paid").await.unwrap();
    let mut status = [0; 12];
    client.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 502");

    let service = tokio::net::TcpListener::bind(addr).await.unwrap();
    let _replay = Program::start(piko(), &["replay".into(), "1".into(), format!("--url=http://{at}")]);
    let (mut connection, _) =
        piko_test_support::within("the replay arrives", service.accept()).await.unwrap();
    let mut request = Vec::new();
    while !request.ends_with(b"invoice.paid") {
        assert_ne!(
            connection.read_buf(&mut request).await.unwrap(),
            0,
            "{}",
            String::from_utf8_lossy(&request)
        );
    }
}
