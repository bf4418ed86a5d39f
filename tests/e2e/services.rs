//! Requests to services and their responses, end to end.
//!
//! The agent's own tests (agent/src/tests) cover every framing and failure mode. These cases need a node in front.

use bytes::Bytes;
use http::Request;
use piko_test_support::client::{get, raw};
use piko_test_support::program::{ByShell, Node, Program, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::piko;

const NAMED: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

/// Sends a request over h2c and returns the response body.
async fn ask_h2(node: &Node, request: Request<()>, body: Option<&'static str>) -> String {
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let (answer, mut stream) = sender.send_request(request, body.is_none()).unwrap();
    if let Some(body) = body {
        stream.send_data(Bytes::from_static(body.as_bytes()), true).unwrap();
    }
    let mut answer = within("an answer", answer).await.unwrap().into_body();
    let mut text = Vec::new();
    while let Some(data) = within("the body", answer.data()).await {
        let data = data.unwrap();
        answer.flow_control().release_capacity(data.len()).unwrap();
        text.extend_from_slice(&data);
    }
    String::from_utf8(text).unwrap()
}

/// HTTP/2 browsers send one header per cookie. An HTTP/1.1 service must get them joined (RFC 9113, section 8.2.3).
#[tokio::test]
async fn cookies_arrive_as_one_and_a_get_keeps_its_body() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agent = agent(piko(), node.upstream, &endpoint, &[]);
    node.routes("my-endpoint", 200).await;
    let request = |method: &str| {
        let request = Request::builder().method(method).uri("http://shop.example/");
        request.header(NAMED.0, NAMED.1).header("cookie", "theme=dark").header("cookie", "session=s1")
    };
    let heard: serde_json::Value =
        serde_json::from_str(&ask_h2(&node, request("GET").body(()).unwrap(), None).await).unwrap();
    assert_eq!(heard["headers"]["cookie"], serde_json::json!(["theme=dark; session=s1"]), "{heard}");
    let heard: serde_json::Value =
        serde_json::from_str(&ask_h2(&node, request("GET").body(()).unwrap(), Some("hello")).await).unwrap();
    assert_eq!(heard["body"], "hello", "{heard}");
}

/// Starts a service that sends these bytes for every request and never closes first. Also returns the number of open
/// connections.
async fn scripted(answer: String) -> (std::net::SocketAddr, tokio::sync::watch::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (open, watch) = tokio::sync::watch::channel(0);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (answer, open) = (answer.clone(), open.clone());
            tokio::spawn(async move {
                open.send_modify(|open| *open += 1);
                let mut buffer = [0; 8192];
                while stream.read(&mut buffer).await.is_ok_and(|n| n > 0) {
                    if stream.write_all(answer.as_bytes()).await.is_err() {
                        break;
                    }
                }
                open.send_modify(|open| *open -= 1);
            });
        }
    });
    (addr, watch)
}

async fn path(answer: String) -> (Node, Program, tokio::sync::watch::Receiver<usize>) {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (addr, open) = scripted(answer).await;
    let agent = agent(piko(), node.upstream, &format!("my-endpoint/{addr}"), &[]);
    node.upstreams(1).await;
    (node, agent, open)
}

/// Response heads are limited by size, because pages with many cookies and links exceed 100 headers.
#[tokio::test]
async fn many_response_fields_pass() {
    let fields: String = (0..140).map(|n| format!("X-{n}: v\r\n")).collect();
    let (node, _agent, _) = path(format!("HTTP/1.1 200 OK\r\n{fields}Content-Length: 2\r\n\r\nok")).await;
    let request =
        format!("GET / HTTP/1.1\r\nHost: x\r\n{}: {}\r\nConnection: close\r\n\r\n", NAMED.0, NAMED.1);
    let answer = raw(node.proxy, request.as_bytes()).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.to_lowercase().contains("x-139: v"), "{answer}");
}

/// A service that sends Content-Length but keeps the message open must not tie up a client or a connection.
#[tokio::test]
async fn an_answer_that_never_ends_is_over_at_its_length() {
    let answer = "HTTP/1.1 200 OK\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n\r\nok";
    let (node, _agent, open) = path(answer.into()).await;
    for _ in 0..20 {
        assert_eq!(get(node.proxy, "/", &[NAMED]).await.unwrap().text(), "ok");
    }
    eventually("the connections to the service are closed", || async { (*open.borrow() == 0).then_some(()) })
        .await;
}

/// Starts a service with connection-based auth: after `type3-NAME`, all requests on the connection belong to NAME.
async fn logging_in() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                let (mut user, mut step) = (String::new(), "NTLM");
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|n| n > 0) {
                    if !head.ends_with("\r\n\r\n") {
                        continue;
                    }
                    let credentials = head.lines().find_map(|line| line.strip_prefix("authorization: NTLM "));
                    match credentials {
                        Some("type1") => step = "NTLM type2",
                        // Valid only after the earlier steps on the same connection.
                        Some(last) if step == "NTLM type2" => {
                            user = last.strip_prefix("type3-").unwrap_or_default().into();
                        }
                        _ => {}
                    }
                    let basic = if head.starts_with("GET /basic") { ", Basic realm=\"x\"" } else { "" };
                    let answer = match user.as_str() {
                        "" => {
                            format!("401 No\r\nwww-authenticate: {step}{basic}\r\ncontent-length: 0\r\n\r\n")
                        }
                        user => format!("200 OK\r\ncontent-length: {}\r\n\r\n{user}", user.len()),
                    };
                    if stream.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await.is_err() {
                        return;
                    }
                    head.clear();
                }
            });
        }
    });
    addr
}

/// A client with its own keep-alive connection.
struct OneClient(BufReader<TcpStream>);

impl OneClient {
    async fn connect(node: &Node) -> OneClient {
        OneClient(BufReader::new(TcpStream::connect(node.proxy).await.unwrap()))
    }

    async fn ask(&mut self, credentials: &str) -> (String, String) {
        let authorization = match credentials {
            "" => String::new(),
            credentials => format!("authorization: NTLM {credentials}\r\n"),
        };
        // A client ID supplied by the client must be ignored.
        let made_up = "x-piko-client: 1\r\n";
        let head = format!("GET / HTTP/1.1\r\nhost: x\r\n{}: {}\r\n", NAMED.0, NAMED.1);
        let request = format!("{head}{authorization}{made_up}\r\n");
        self.0.get_mut().write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = within("an answer", self.0.read_line(&mut head)).await.unwrap();
            assert!(read > 0, "{head:?}");
        }
        let lower = head.to_lowercase();
        let length = lower.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
        let mut body = vec![0; length.parse().unwrap()];
        self.0.read_exact(&mut body).await.unwrap();
        (head[9..12].to_owned(), String::from_utf8(body).unwrap())
    }
}

/// An NTLM-authenticated connection is never shared with another client, even with several agents or a relay.
#[tokio::test]
async fn a_login_of_a_connection_is_its_clients_alone() {
    let nodes = cluster(piko(), 2, &[]).await;
    let [near, far] = &nodes[..] else { unreachable!("there are two") };
    let endpoint = format!("my-endpoint/{}", logging_in().await);
    let _agents =
        [agent(piko(), near.upstream, &endpoint, &[]), agent(piko(), near.upstream, &endpoint, &[])];
    near.upstreams(2).await;
    far.routes("my-endpoint", 401).await;
    for node in &nodes {
        let mut users = Vec::new();
        for user in ["anna", "bert", "carl"] {
            let mut client = OneClient::connect(node).await;
            assert_eq!(client.ask("").await.0, "401", "{user}");
            assert_eq!(client.ask("type1").await.0, "401", "{user}");
            assert_eq!(client.ask(&format!("type3-{user}")).await, ("200".into(), user.into()));
            users.push((user, client));
        }
        for _ in 0..5 {
            for (user, client) in &mut users {
                assert_eq!(client.ask("").await, ("200".into(), user.to_string()));
            }
            assert_eq!(OneClient::connect(node).await.ask("").await.0, "401", "a stranger");
        }
    }
}

/// NTLM needs a dedicated connection, which HTTP/2 cannot provide. Browsers retry over HTTP/1.1 on HTTP_1_1_REQUIRED
/// (RFC 9113, section 7).
#[tokio::test]
async fn a_login_of_a_connection_over_http2_is_sent_to_http1() {
    let node = Node::start(piko(), &[], &[]);
    let endpoint = format!("my-endpoint/{}", logging_in().await);
    let _agent = agent(piko(), node.upstream, &endpoint, &[]);
    node.routes("my-endpoint", 401).await;
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let mut ask = async |path: &str, credentials: &str| {
        let request = Request::get(format!("http://x{path}")).header(NAMED.0, NAMED.1);
        let request = request.header("authorization", credentials).body(()).unwrap();
        let (answer, _) = sender.send_request(request, true).unwrap();
        within("an answer", answer).await.map(|answer| answer.status().as_u16()).map_err(|e| e.reason())
    };
    let sent_away = Err(Some(h2::Reason::HTTP_1_1_REQUIRED));
    assert_eq!(ask("/", "Basic YTpi").await, sent_away, "nothing else is offered");
    assert_eq!(ask("/basic", "Basic YTpi").await, Ok(401), "another scheme is offered");
    for _ in 0..2 {
        assert_eq!(ask("/basic", "NTLM type1").await, sent_away);
    }
    assert_eq!(ask("/basic", "Basic YTpi").await, Ok(401), "the connection serves on");
    let mut client = OneClient::connect(&node).await;
    assert_eq!(client.ask("type1").await.0, "401");
    assert_eq!(client.ask("type3-anna").await, ("200".into(), "anna".into()));
    // A request is counted after its response is sent.
    eventually("both refusals are counted", || async {
        let errors = node.metric("piko_proxy_errors_total{code=\"service_connection_auth\"}").await;
        (errors == 2.0).then_some(())
    })
    .await;
}

/// Running out of file descriptors must not be reported as a refused connection.
#[tokio::test]
async fn an_agent_without_a_free_descriptor_does_not_blame_the_service() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    let few = ByShell::new(piko(), "ulimit -n 64 &&", "");
    let _agent = agent(&few.path, node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    let mut held = Vec::new();
    for _ in 0..64 {
        let mut client = TcpStream::connect(node.proxy).await.unwrap();
        let request = b"GET /hold HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: my-endpoint\r\n\r\n";
        client.write_all(request).await.unwrap();
        held.push(client);
    }
    eventually("a client is told why", || async {
        let answer = get(node.proxy, "/", &[NAMED]).await.ok()?;
        ((answer.status, answer.header("x-piko-error")) == (503, "service_no_descriptors")).then_some(())
    })
    .await;
}
