//! Services inside a Rust program, behind a real node: `serve` for tower services, and `listen` for byte streams.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _, stream};
use http::{HeaderMap, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use piko_agent::config::ConnectConfig;
use piko_agent::{BoxIo, ClientAddr, Dialer, Handle, ListenOptions};
use piko_test_support::client::{get, send, send_h2};
use piko_test_support::program::{Node, cluster};
use piko_test_support::within;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::agent::library::{builder, request, start};
use crate::piko;

const ENDPOINTS: [&str; 2] = ["served", "listened"];

/// Serves the same application on both [`ENDPOINTS`].
async fn expose(agent: &Handle) {
    let app = Router::new()
        .route(
            "/",
            any(async |request: Request| format!("{:?} {}", request.headers()["host"], request.uri())),
        )
        .route("/client", any(async |ConnectInfo(client): ConnectInfo<ClientAddr>| client.ip().to_string()))
        .route("/echo", any(async |request: Request| request.into_body()))
        .route("/reject", any(async || (StatusCode::PAYLOAD_TOO_LARGE, "too large")))
        .route("/websocket", any(websocket));
    agent.serve("served", app.clone()).await.unwrap();
    let listener = agent.listen("listened").await.unwrap();
    tokio::spawn(
        axum::serve(listener, app.into_make_service_with_connect_info::<ClientAddr>()).into_future(),
    );
}

/// Sends the client's address, then echoes one message. It upgrades as axum's `WebSocketUpgrade` does.
async fn websocket(ConnectInfo(client): ConnectInfo<ClientAddr>, request: Request) -> Response {
    let accept = derive_accept_key(request.headers()["sec-websocket-key"].as_bytes());
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
        let mut socket = WebSocketStream::from_raw_socket(io, Role::Server, None).await;
        socket.send(Message::text(client.ip().to_string())).await.unwrap();
        let message = socket.next().await.unwrap().unwrap();
        socket.send(message).await.unwrap();
    });
    let response =
        Response::builder().status(101).header("connection", "upgrade").header("upgrade", "websocket");
    response.header("sec-websocket-accept", accept).body(Body::empty()).unwrap()
}

async fn dial(node: &Node, endpoint: &str) -> BoxIo {
    let connect = ConnectConfig { url: format!("http://{}", node.proxy), ..ConnectConfig::default() };
    Dialer::new(&connect).unwrap().dial(&endpoint.parse().unwrap()).await.unwrap()
}

#[tokio::test]
async fn requests_bodies_and_websockets_reach_the_program() {
    let (node, agent) = start(&[]).await;
    expose(&agent).await;
    let large: Bytes = (0..4_000_000_u32).map(|i| (i % 251) as u8).collect();
    for endpoint in ENDPOINTS {
        let headers = [("x-piko-endpoint", endpoint), ("host", "app.example")];
        let response = get(node.proxy, "/?a=b", &headers).await.unwrap();
        assert_eq!(response.text(), r#""app.example" /?a=b"#);
        assert_eq!(response.header("content-length"), "19");
        assert!(!response.header("date").is_empty());
        let head = send(node.proxy, "HEAD", "/?a=b", &headers, Bytes::new()).await.unwrap();
        assert_eq!((head.header("content-length"), head.body.len()), ("19", 0));
        assert!(send(node.proxy, "POST", "/echo", &headers, large.clone()).await.unwrap().body == large);
        let rejected = send(node.proxy, "POST", "/reject", &headers, large.slice(..1000)).await.unwrap();
        assert_eq!((rejected.status, rejected.text().as_str()), (413, "too large"));

        let mut upgrade = format!("ws://{}/websocket", node.proxy).into_client_request().unwrap();
        upgrade.headers_mut().insert("x-piko-endpoint", endpoint.parse().unwrap());
        let connection = TcpStream::connect(node.proxy).await.unwrap();
        let (mut socket, _) = tokio_tungstenite::client_async(upgrade, connection).await.unwrap();
        socket.send(Message::text("ping")).await.unwrap();
        for expected in ["127.0.0.1", "ping"] {
            assert_eq!(within("a message", socket.next()).await.unwrap().unwrap(), Message::text(expected));
        }
    }
}

#[tokio::test]
async fn a_clients_headers_do_not_change_its_address() {
    let nodes = cluster(piko(), 2, &[]).await;
    let agent = builder(&nodes[0]).connect().await.unwrap();
    expose(&agent).await;
    for (node, endpoint) in nodes.iter().flat_map(|node| ENDPOINTS.map(|endpoint| (node, endpoint))) {
        node.routes(endpoint, 200).await;
        let headers =
            [("x-piko-endpoint", endpoint), ("x-forwarded-for", "192.0.2.6"), ("x-real-ip", "192.0.2.6")];
        assert_eq!(get(node.proxy, "/client", &headers).await.unwrap().text(), "127.0.0.1");
    }
}

/// The test acts as the load balancer. Alternating clients would show a connection that is shared between them.
#[tokio::test]
async fn behind_a_trusted_proxy_each_request_has_its_own_client() {
    let (node, _) = start(&["--proxy.trusted-proxies=127.0.0.1"]).await;
    let agent = builder(&node).trusted_proxies(["127.0.0.1"]).connect().await.unwrap();
    expose(&agent).await;
    for endpoint in ENDPOINTS {
        for client in ["203.0.113.1", "2001:db8::2"].repeat(3) {
            let chain = format!("192.0.2.6, {client}");
            let headers =
                [("x-piko-endpoint", endpoint), ("x-forwarded-for", &chain), ("x-real-ip", "192.0.2.6")];
            assert_eq!(get(node.proxy, "/client", &headers).await.unwrap().text(), client);
        }
    }
}

#[tokio::test]
async fn a_service_sends_trailers() {
    let (node, agent) = start(&[]).await;
    let handler = async || {
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 5.into())]);
        let frames = [Frame::data(Bytes::from("data")), Frame::trailers(trailers)];
        Body::new(StreamBody::new(stream::iter(frames).map(Ok::<_, io::Error>)))
    };
    agent.serve("grpc", Router::new().fallback(handler)).await.unwrap();
    let call =
        http::Request::post("http://app.example/").header("x-piko-endpoint", "grpc").header("te", "trailers");
    let response = send_h2(node.proxy, call.body(()).unwrap(), Some("call".into())).await.unwrap();
    assert_eq!((response.text().as_str(), response.header("grpc-status")), ("data", "5"));
}

#[tokio::test]
async fn panics_and_timeouts_fail_only_their_request() {
    async fn panics() -> &'static str {
        panic!("expected by the test")
    }
    let (node, agent) = start(&[]).await;
    let body = async || Body::from_stream(stream::once(async { Ok::<_, io::Error>(panics().await) }));
    let app =
        Router::new().route("/", any(async || "ok")).route("/panic", any(panics)).route("/body", any(body));
    agent.serve("web", app).await.unwrap();
    let options = ListenOptions::http("slow").timeout(Duration::from_millis(50));
    agent.serve(options, Router::new().fallback(pending::<()>)).await.unwrap();

    let response = request(&node, "web", "/panic").await;
    assert_eq!((response.status, response.header("x-piko-error")), (502, "service_closed"));
    let truncated = get(node.proxy, "/body", &[("x-piko-endpoint", "web")]).await;
    assert!(!truncated.is_ok_and(|response| response.status == 200));
    let response = request(&node, "slow", "/").await;
    assert_eq!((response.status, response.header("x-piko-error")), (504, "service_timeout"));
    assert_eq!(request(&node, "web", "/").await.text(), "ok");
}

#[tokio::test]
async fn a_client_that_disconnects_cancels_the_handler_or_its_body() {
    let (node, agent) = start(&[]).await;
    let (calls, mut called) = mpsc::unbounded_channel();
    // Passes the test a sender, whose receiver lives as long as the handler or its body.
    let handler = async move |request: Request| {
        let (sender, mut receiver) = mpsc::channel::<io::Result<Bytes>>(1);
        calls.send(sender).unwrap();
        if request.uri() == "/head" {
            receiver.recv().await;
        }
        Body::from_stream(stream::poll_fn(move |cx| receiver.poll_recv(cx)))
    };
    agent
        .serve("web", Router::new().fallback(move |request| async move { handler(request).await }))
        .await
        .unwrap();
    for path in ["/head", "/body"] {
        let mut client = TcpStream::connect(node.proxy).await.unwrap();
        let head = format!("GET {path} HTTP/1.1\r\nhost: a\r\nx-piko-endpoint: web\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        let body = within("the request", called.recv()).await.unwrap();
        if path == "/body" {
            body.send(Ok("~".into())).await.unwrap();
            within("the first chunk", async { while client.read_u8().await.unwrap() != b'~' {} }).await;
        }
        drop(client);
        within("the cancellation", body.closed()).await;
    }
}

#[tokio::test]
async fn tcp_connections_have_a_peer_address_half_close_and_resets() {
    let (node, agent) = start(&[]).await;
    let mut listener = agent.listen(ListenOptions::tcp("db")).await.unwrap();
    let mut client = dial(&node, "db").await;
    let mut server = listener.accept().await.unwrap();
    let peer: SocketAddr = server.peer_addr().unwrap();
    assert!(peer.ip().is_loopback() && peer.port() != 0, "{peer}");
    let mut received = String::new();
    client.write_all(b"ping").await.unwrap();
    client.shutdown().await.unwrap();
    within("the client's EOF", server.read_to_string(&mut received)).await.unwrap();
    server.write_all(b" pong").await.unwrap();
    drop(server);
    within("the server's EOF", client.read_to_string(&mut received)).await.unwrap();
    assert_eq!(received, "ping pong");

    // An accepted connection outlives its listener, but not its tunnel.
    let mut client = dial(&node, "db").await;
    let mut server = listener.accept().await.unwrap();
    listener.registration().close().await;
    assert!(within("the listener ends", listener.accept()).await.is_none());
    client.write_all(b"x").await.unwrap();
    assert_eq!(within("a byte", server.read_u8()).await.unwrap(), b'x');
    drop(node);
    assert_eq!(
        within("the reset", server.read_u8()).await.unwrap_err().kind(),
        io::ErrorKind::ConnectionReset
    );
}

#[tokio::test]
async fn the_accept_queue_is_bounded() {
    let (node, agent) = start(&[]).await;
    let mut listener =
        agent.listen(ListenOptions::tcp("db").timeout(Duration::from_millis(100))).await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..128 {
        waiting.push(dial(&node, "db").await);
    }
    let connect = ConnectConfig { url: format!("http://{}", node.proxy), ..ConnectConfig::default() };
    let refused = Dialer::new(&connect).unwrap().dial(&"db".parse().unwrap()).await;
    assert_eq!(refused.err().unwrap().code(), "service_timeout");
    listener.accept().await.unwrap();
    dial(&node, "db").await;
}
