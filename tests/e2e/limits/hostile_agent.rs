//! Resource limits against hand-written malicious agents.

use std::future::poll_fn;

use bytes::Bytes;
use h2::server::Connection;
use h2::{RecvStream, SendStream};
use http::Response;
use piko_test_support::program::Node;
use piko_test_support::within;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::piko;

const TUNNEL: &[u8] =
    b"GET /piko/v1/tunnel HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: piko-tunnel\r\n\r\n";

/// Opens the agent's end of a tunnel with one listener. Keep the control stream alive as long as the connection.
async fn tunnel(node: &Node) -> (Connection<TcpStream, Bytes>, (RecvStream, SendStream<Bytes>)) {
    let mut stream = TcpStream::connect(node.upstream).await.unwrap();
    stream.write_all(TUNNEL).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let mut connection = h2::server::handshake(stream).await.unwrap();
    let (request, mut respond) = connection.accept().await.unwrap().unwrap();
    let mut control = respond.send_response(Response::new(()), false).unwrap();
    control.send_data(Bytes::from("{\"type\":\"listen\",\"id\":1,\"endpoint\":\"evil\"}\n"), false).unwrap();
    tokio::select! {
        _ = connection.accept() => panic!("unexpected request"),
        () = node.upstreams(1) => {}
    }
    (connection, (request.into_body(), control))
}

/// HEADERS frames are not flow controlled, and a few MB of HPACK can expand to a GiB. The node must not queue them
/// without bound while its client is not reading.
#[tokio::test]
async fn informational_responses_are_bounded_for_a_stalled_client() {
    // On a busy machine, encoding the heads keeps this agent from acknowledging a PING in time.
    let node = Node::start(piko(), &[], &["--tunnel.ping-timeout=50s"]);
    node.ready().await;
    let (mut agent, _control) = tunnel(&node).await;
    let client = TcpSocket::new_v4().unwrap();
    client.set_recv_buffer_size(4096).unwrap();
    let mut client = client.connect(node.proxy).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: evil\r\n\r\n").await.unwrap();
    let (_request, mut respond) = within("the request", agent.accept()).await.unwrap().unwrap();
    // More than the socket buffers on the path can hold.
    let hint = Response::builder().status(103).header("link", "x".repeat(200_000)).body(()).unwrap();
    for _ in 0..100 {
        respond.send_informational(hint.clone()).unwrap();
    }
    let refused = async {
        tokio::select! {
            reset = poll_fn(|cx| respond.poll_reset(cx)) => reset.is_ok(),
            _ = agent.accept() => false,
        }
    };
    assert!(within("the node resets the stream", refused).await);
}
