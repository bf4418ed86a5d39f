//! Requests to services and their responses, end to end.
//!
//! The agent's own tests (agent/src/tests) cover every framing and failure mode. These cases need a node in front.

use bytes::Bytes;
use http::Request;
use piko_test_support::client::{get, raw};
use piko_test_support::program::{Node, Program, ShellWrapper, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::piko;

const ENDPOINT: (&str, &str) = ("x-piko-endpoint", "my-endpoint");

/// Sends a request over h2c and returns the response body.
async fn send_h2(node: &Node, request: Request<()>, body: Option<&'static str>) -> String {
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let (response, mut stream) = sender.send_request(request, body.is_none()).unwrap();
    if let Some(body) = body {
        stream.send_data(Bytes::from_static(body.as_bytes()), true).unwrap();
    }
    let mut response = within("a response", response).await.unwrap().into_body();
    let mut text = Vec::new();
    while let Some(data) = within("the body", response.data()).await {
        let data = data.unwrap();
        response.flow_control().release_capacity(data.len()).unwrap();
        text.extend_from_slice(&data);
    }
    String::from_utf8(text).unwrap()
}

/// HTTP/2 browsers send one header per cookie. An HTTP/1.1 service must get them joined (RFC 9113, section 8.2.3).
#[tokio::test]
async fn cookies_are_joined_and_a_get_keeps_its_body() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    let endpoint = format!("my-endpoint/{}", service.addr);
    let _agent = agent(piko(), node.upstream, &endpoint, &[]);
    node.routes("my-endpoint", 200).await;
    let request = |method: &str| {
        let request = Request::builder().method(method).uri("http://shop.example/");
        request.header(ENDPOINT.0, ENDPOINT.1).header("cookie", "theme=dark").header("cookie", "session=s1")
    };
    let echoed: serde_json::Value =
        serde_json::from_str(&send_h2(&node, request("GET").body(()).unwrap(), None).await).unwrap();
    assert_eq!(echoed["headers"]["cookie"], serde_json::json!(["theme=dark; session=s1"]), "{echoed}");
    let echoed: serde_json::Value =
        serde_json::from_str(&send_h2(&node, request("GET").body(()).unwrap(), Some("hello")).await).unwrap();
    assert_eq!(echoed["body"], "hello", "{echoed}");
}

/// Starts a service that sends these bytes for every request and never closes first. Also returns the number of open
/// connections.
async fn scripted(response: String) -> (std::net::SocketAddr, tokio::sync::watch::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (open, watch) = tokio::sync::watch::channel(0);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let response = response.clone();
            let open = open.clone();
            tokio::spawn(async move {
                open.send_modify(|open| *open += 1);
                let mut buffer = [0; 8192];
                while stream.read(&mut buffer).await.is_ok_and(|n| n > 0) {
                    if stream.write_all(response.as_bytes()).await.is_err() {
                        break;
                    }
                }
                open.send_modify(|open| *open -= 1);
            });
        }
    });
    (addr, watch)
}

async fn setup(response: String) -> (Node, Program, tokio::sync::watch::Receiver<usize>) {
    let node = Node::start(piko(), &[], &[]);
    node.ready().await;
    let (addr, open) = scripted(response).await;
    let agent = agent(piko(), node.upstream, &format!("my-endpoint/{addr}"), &[]);
    node.upstreams(1).await;
    (node, agent, open)
}

/// Response heads are limited by size, because pages with many cookies and links exceed 100 headers.
#[tokio::test]
async fn many_response_headers_are_forwarded() {
    let headers: String = (0..140).map(|n| format!("X-{n}: v\r\n")).collect();
    let (node, _agent, _) = setup(format!("HTTP/1.1 200 OK\r\n{headers}Content-Length: 2\r\n\r\nok")).await;
    let request =
        format!("GET / HTTP/1.1\r\nHost: x\r\n{}: {}\r\nConnection: close\r\n\r\n", ENDPOINT.0, ENDPOINT.1);
    let response = raw(node.proxy, request.as_bytes()).await.unwrap();
    assert!(
        response.starts_with("HTTP/1.1 200") && response.to_lowercase().contains("x-139: v"),
        "{response}"
    );
}

/// A service that sends Content-Length but keeps the message open must not tie up a client or a connection.
#[tokio::test]
async fn unterminated_response_ends_at_its_content_length() {
    let response = "HTTP/1.1 200 OK\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n\r\nok";
    let (node, _agent, open) = setup(response.into()).await;
    for _ in 0..20 {
        assert_eq!(get(node.proxy, "/", &[ENDPOINT]).await.unwrap().text(), "ok");
    }
    eventually("the connections to the service are closed", || async { (*open.borrow() == 0).then_some(()) })
        .await;
}

/// Starts a service with connection-based auth: after `type3-NAME`, all requests on the connection belong to NAME.
async fn ntlm_service() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                let mut user = String::new();
                let mut step = "NTLM";
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|n| n > 0) {
                    if !head.ends_with("\r\n\r\n") {
                        continue;
                    }
                    let credentials = head.lines().find_map(|line| line.strip_prefix("Authorization: NTLM "));
                    match credentials {
                        Some("type1") => step = "NTLM type2",
                        // Valid only after the earlier steps on the same connection.
                        Some(last) if step == "NTLM type2" => {
                            user = last.strip_prefix("type3-").unwrap_or_default().into();
                        }
                        _ => {}
                    }
                    let basic = if head.starts_with("GET /basic") { ", Basic realm=\"x\"" } else { "" };
                    let response = match user.as_str() {
                        "" => {
                            format!("401 No\r\nwww-authenticate: {step}{basic}\r\ncontent-length: 0\r\n\r\n")
                        }
                        user => format!("200 OK\r\ncontent-length: {}\r\n\r\n{user}", user.len()),
                    };
                    if stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.is_err() {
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
struct NtlmClient(BufReader<TcpStream>);

impl NtlmClient {
    async fn connect(node: &Node) -> NtlmClient {
        NtlmClient(BufReader::new(TcpStream::connect(node.proxy).await.unwrap()))
    }

    async fn send(&mut self, credentials: &str) -> (String, String) {
        let authorization = match credentials {
            "" => String::new(),
            credentials => format!("authorization: NTLM {credentials}\r\n"),
        };
        // A client ID supplied by the client must be ignored.
        let spoofed = "x-piko-client: 1\r\n";
        let head = format!("GET / HTTP/1.1\r\nhost: x\r\n{}: {}\r\n", ENDPOINT.0, ENDPOINT.1);
        let request = format!("{head}{authorization}{spoofed}\r\n");
        self.0.get_mut().write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = within("a response", self.0.read_line(&mut head)).await.unwrap();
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
async fn ntlm_connection_is_pinned_to_its_client() {
    let nodes = cluster(piko(), 2, &[]).await;
    let [near, far] = &nodes[..] else { unreachable!("there are two") };
    let endpoint = format!("my-endpoint/{}", ntlm_service().await);
    let _agents =
        [agent(piko(), near.upstream, &endpoint, &[]), agent(piko(), near.upstream, &endpoint, &[])];
    near.upstreams(2).await;
    far.routes("my-endpoint", 401).await;
    for node in &nodes {
        let mut users = Vec::new();
        for user in ["anna", "bert", "carl"] {
            let mut client = NtlmClient::connect(node).await;
            assert_eq!(client.send("").await.0, "401", "{user}");
            assert_eq!(client.send("type1").await.0, "401", "{user}");
            assert_eq!(client.send(&format!("type3-{user}")).await, ("200".into(), user.into()));
            users.push((user, client));
        }
        for _ in 0..5 {
            for (user, client) in &mut users {
                assert_eq!(client.send("").await, ("200".into(), user.to_string()));
            }
            assert_eq!(NtlmClient::connect(node).await.send("").await.0, "401", "another client");
        }
    }
}

/// NTLM needs a dedicated connection, which HTTP/2 cannot provide. Browsers retry over HTTP/1.1 on HTTP_1_1_REQUIRED
/// (RFC 9113, section 7).
#[tokio::test]
async fn ntlm_over_http2_requires_http1() {
    let node = Node::start(piko(), &[], &[]);
    let endpoint = format!("my-endpoint/{}", ntlm_service().await);
    let _agent = agent(piko(), node.upstream, &endpoint, &[]);
    node.routes("my-endpoint", 401).await;
    let stream = TcpStream::connect(node.proxy).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let mut send = async |setup: &str, credentials: &str| {
        let request = Request::get(format!("http://x{setup}")).header(ENDPOINT.0, ENDPOINT.1);
        let request = request.header("authorization", credentials).body(()).unwrap();
        let (response, _) = sender.send_request(request, true).unwrap();
        within("a response", response)
            .await
            .map(|response| response.status().as_u16())
            .map_err(|e| e.reason())
    };
    let http1_required = Err(Some(h2::Reason::HTTP_1_1_REQUIRED));
    assert_eq!(send("/", "Basic YTpi").await, http1_required, "nothing else is offered");
    assert_eq!(send("/basic", "Basic YTpi").await, Ok(401), "another scheme is offered");
    for _ in 0..2 {
        assert_eq!(send("/basic", "NTLM type1").await, http1_required);
    }
    assert_eq!(send("/basic", "Basic YTpi").await, Ok(401), "the connection stays usable");
    let mut client = NtlmClient::connect(&node).await;
    assert_eq!(client.send("type1").await.0, "401");
    assert_eq!(client.send("type3-anna").await, ("200".into(), "anna".into()));
    // A request is counted after its response is sent.
    eventually("both refusals are counted", || async {
        let errors = node.metric("piko_proxy_errors_total{code=\"service_connection_auth\"}").await;
        (errors == 2.0).then_some(())
    })
    .await;
}

/// Running out of file descriptors must not be reported as a refused connection.
#[tokio::test]
async fn fd_exhaustion_is_not_reported_as_a_service_failure() {
    let node = Node::start(piko(), &[], &[]);
    let service = Service::start("one").await;
    let limited = ShellWrapper::new(piko(), "ulimit -n 64 &&", "");
    let _agent = agent(&limited.path, node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    // All are held: one that completed would leave a pooled connection for the next.
    let held = (0..64).map(|_| Box::pin(get(node.proxy, "/hold", &[ENDPOINT])));
    let (first, ..) = within("a client gets the error code", futures_util::future::select_all(held)).await;
    let response = first.unwrap();
    assert_eq!((response.status, response.header("x-piko-error")), (503, "service_no_descriptors"));
}
