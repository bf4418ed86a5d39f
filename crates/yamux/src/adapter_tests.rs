//! The adapter, on in-memory connections.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use http::{Request, Response};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use piko_service::client::connect::Connect;
use piko_test_support::within;
use piko_tunnel::handshake::CONTROL_PATH;
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::agent::AgentSession;
use piko_tunnel::{Settings, TunnelConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc;

use crate::adapter::Adapter;
use crate::in_flight::InFlight;

/// The node's end of a tunnel.
struct Tunnel {
    node: SendRequest<Bytes>,
    _control: SendStream<Bytes>,
}

impl Tunnel {
    async fn to(adapter: Arc<Adapter>) -> Tunnel {
        let (near, far) = duplex(1 << 20);
        tokio::spawn(async move {
            let settings = Settings::from(&TunnelConfig::default());
            let (mut agent, _control) = AgentSession::handshake(far, &settings).await.unwrap();
            while let Some(Ok(incoming)) = agent.accept().await {
                adapter.spawn(incoming);
            }
        });
        let (node, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let mut node = node.ready().await.unwrap();
        let control = Request::post(format!("http://agent{CONTROL_PATH}")).body(()).unwrap();
        Tunnel { _control: node.send_request(control, false).unwrap().1, node }
    }

    async fn send(&self, request: Request<()>, end: bool) -> (ResponseFuture, SendStream<Bytes>) {
        self.node.clone().ready().await.unwrap().send_request(request, end).unwrap()
    }
}

async fn body(response: ResponseFuture) -> String {
    let mut body = within("a response", response).await.unwrap().into_body();
    let mut text = Vec::new();
    while let Some(data) = body.data().await {
        text.extend(data.unwrap());
    }
    String::from_utf8(text).unwrap()
}

/// Returns a tunnel to an adapter, and the connections that it opens. Dropping the latter refuses further ones.
async fn open() -> (Tunnel, Arc<Adapter>, mpsc::UnboundedReceiver<DuplexStream>) {
    let (sender, connections) = mpsc::unbounded_channel();
    let connect: Connect = Arc::new(move || {
        let (near, far) = duplex(1 << 16);
        let sent = sender.send(far).map_err(|_| io::ErrorKind::ConnectionRefused.into());
        Box::pin(async move { sent.map(|()| Box::new(near) as BoxIo) })
    });
    let adapter = Adapter::new("e".parse().unwrap(), connect, InFlight::default());
    (Tunnel::to(adapter.clone()).await, adapter, connections)
}

fn request(method: &str) -> Request<()> {
    let uri = if method == "CONNECT" { "client.example:80" } else { "http://client.example/a" };
    Request::builder()
        .method(method)
        .uri(uri)
        .header("x-piko-listener", "e")
        .header("destination", "http://client.example/b")
        .body(())
        .unwrap()
}

#[tokio::test]
async fn requests_arrive_unchanged_on_one_connection_until_it_is_closed() {
    let (tunnel, adapter, mut connections) = open().await;
    let server = tokio::spawn(async move {
        let echo = service_fn(async |request: Request<_>| {
            let seen = format!("{:?} {:?}", request.headers()["host"], request.headers()["destination"]);
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(seen))))
        });
        http1::Builder::new().serve_connection(TokioIo::new(connections.recv().await.unwrap()), echo).await
    });
    for _ in 0..3 {
        let (response, _) = tunnel.send(request("MOVE"), true).await;
        assert_eq!(body(response).await, r#""client.example" "http://client.example/b""#);
    }
    adapter.pool.close_idle();
    within("the idle connection closes", server).await.unwrap().unwrap();
}

#[tokio::test]
async fn connect_carries_bytes_with_half_close() {
    let (tunnel, _adapter, mut connections) = open().await;
    let (response, mut stream) = tunnel.send(request("CONNECT"), false).await;
    stream.send_data("ping".into(), true).unwrap();
    let mut connection = connections.recv().await.unwrap();
    let mut received = String::new();
    connection.read_to_string(&mut received).await.unwrap();
    connection.write_all(format!("{received} pong").as_bytes()).await.unwrap();
    connection.shutdown().await.unwrap();
    assert_eq!(body(response).await, "ping pong");
}

#[tokio::test]
async fn a_refused_connection_refuses_the_stream() {
    let (tunnel, _adapter, connections) = open().await;
    drop(connections);
    for method in ["GET", "POST", "CONNECT"] {
        let (response, _stream) = tunnel.send(request(method), method == "GET").await;
        assert_eq!(response.await.unwrap_err().reason(), Some(Reason::REFUSED_STREAM), "{method}");
    }
}

#[tokio::test]
async fn a_udp_flow_opens_no_connection() {
    let (tunnel, _adapter, connections) = open().await;
    let mut flow = request("CONNECT");
    flow.headers_mut().insert(piko_wire::headers::UPGRADE, "udp".parse().unwrap());
    let (response, _stream) = tunnel.send(flow, false).await;
    assert_eq!(response.await.unwrap().headers()["x-piko-error"], "endpoint_not_tcp");
    assert!(connections.is_empty());
}
