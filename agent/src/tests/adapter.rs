//! The adapter, on in-memory connections.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use h2::Reason;
use http::{Request, Response};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use piko_test_support::within;
use piko_tunnel::io::BoxIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Tunnel, read};
use crate::adapter::{Adapter, Connect};
use crate::config::AgentConfig;
use crate::tunnel::accept::Streams;

/// Returns a tunnel to an adapter, and the connections that it opens. Dropping the latter refuses further ones.
async fn open() -> (Tunnel, Arc<Adapter>, mpsc::UnboundedReceiver<DuplexStream>) {
    let (sender, connections) = mpsc::unbounded_channel();
    let connect: Connect = Arc::new(move || {
        let (near, far) = duplex(1 << 16);
        let sent = sender.send(far).map_err(|_| io::ErrorKind::ConnectionRefused.into());
        Box::pin(async move { sent.map(|()| Box::new(near) as BoxIo) })
    });
    let adapter = Arc::new(Adapter::new("e".parse().unwrap(), connect));
    let serving = adapter.clone();
    let serve = move |incoming| serving.spawn(incoming);
    (
        Tunnel::serving(&AgentConfig::default(), Streams::new(None), JoinSet::new(), serve).await,
        adapter,
        connections,
    )
}

fn request(method: &str) -> Request<()> {
    let uri = if method == "CONNECT" { "client.example:80" } else { "http://client.example/a" };
    Request::builder()
        .method(method)
        .uri(uri)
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
        let response = tunnel.request(request("MOVE"), None).await;
        assert_eq!(response.body, r#""client.example" "http://client.example/b""#);
    }
    adapter.close_idle();
    within("the idle connection closes", server).await.unwrap().unwrap();
}

#[tokio::test]
async fn connect_carries_bytes_with_half_close() {
    let (tunnel, _adapter, mut connections) = open().await;
    let (response, mut stream) = tunnel.send(request("CONNECT"), false).await;
    stream.send_data("ping".into(), true).unwrap();
    let (mut connection, mut received) = (connections.recv().await.unwrap(), String::new());
    connection.read_to_string(&mut received).await.unwrap();
    connection.write_all(format!("{received} pong").as_bytes()).await.unwrap();
    connection.shutdown().await.unwrap();
    assert_eq!(read(response).await.body, "ping pong");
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
