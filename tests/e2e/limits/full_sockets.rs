//! HTTP/2 clients and services that write but do not read. Nodes and agents must keep reading from them even while a
//! PING ACK is pending (RFC 9113, section 5.2.2), or both ends could deadlock.

use std::time::Duration;

use piko_test_support::http2::{
    END_HEADERS, END_STREAM, HEADERS, PING, PREFACE, SETTINGS, WINDOW_UPDATE, block, frame, request,
};
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::piko;

/// Far more bytes than the buffers on the path can hold.
const HUGE: u32 = 1 << 30;
/// A transfer idle for this long is assumed to have filled its buffers. If it has not, the test is weaker but passes.
const STALL_TIME: Duration = Duration::from_millis(500);

/// Frames that open both flow control windows so wide that only the socket limits the sender.
fn wide_windows() -> Vec<u8> {
    let initial_window_size = [&[0, 4][..], &HUGE.to_be_bytes()].concat();
    [frame(SETTINGS, 0, 0, &initial_window_size), frame(WINDOW_UPDATE, 0, 0, &HUGE.to_be_bytes())].concat()
}

/// A PING followed by HEADERS with END_STREAM.
fn ping_and_head(stream: u32, head: &[u8]) -> Vec<u8> {
    [frame(PING, 0, 0, &[0; 8]), frame(HEADERS, END_HEADERS | END_STREAM, stream, head)].concat()
}

/// Connects a client that requests a huge response and never reads.
async fn stalled_client(node: &Node) -> TcpStream {
    node.routes("my-endpoint", 200).await;
    let path = format!("/bytes/{HUGE}");
    let head = block(&[
        (":method", "GET"),
        (":scheme", "http"),
        (":path", &path),
        (":authority", "my-endpoint.example"),
    ]);
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    client.write_all(&[PREFACE, &wide_windows(), &ping_and_head(1, &head)].concat()).await.unwrap();
    client
}

#[tokio::test]
async fn node_keeps_reading_after_a_ping_from_a_blocked_client() {
    let nodes = cluster(piko(), 1, &[]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let mut client = stalled_client(&nodes[0]).await;
    eventually("the download stalls", || async {
        let before = service.sent();
        let moved =
            eventually("the download progresses", || async { (service.sent() > before).then_some(()) });
        (timeout(STALL_TIME, moved).await.is_err() && before > 0).then_some(())
    })
    .await;
    let served = service.served();
    client.write_all(&ping_and_head(3, &request("GET", &[]))).await.unwrap();
    eventually("the second request is served", || async { (service.served() > served).then_some(()) }).await;
}

#[tokio::test]
async fn a_client_that_pings_and_never_reads_loses_its_connection() {
    let nodes = cluster(piko(), 1, &["--proxy.http.write-timeout=300ms"]).await;
    let service = Service::start("one").await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let client = stalled_client(&nodes[0]).await;
    eventually("the connection is closed", || async { client.try_write(&frame(PING, 0, 0, &[0; 8])).err() })
        .await;
}

#[tokio::test]
async fn agent_keeps_reading_after_a_ping_from_a_blocked_service() {
    let nodes = cluster(piko(), 1, &[]).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("my-endpoint/h2c://{}", listener.local_addr().unwrap());
    let _agent = agent(piko(), nodes[0].upstream, &endpoint, &[]);
    nodes[0].upstreams(1).await;
    let mut client = TcpStream::connect(nodes[0].proxy).await.unwrap();
    let head = format!("POST / HTTP/1.1\r\nHost: my-endpoint.example\r\nContent-Length: {HUGE}\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let (mut service, _) = within("the agent connects", listener.accept()).await.unwrap();
    service.write_all(&wide_windows()).await.unwrap();
    while let Ok(written) = timeout(STALL_TIME, client.write(&[0; 16 << 10])).await {
        written.unwrap();
    }
    service.write_all(&ping_and_head(1, &block(&[(":status", "413")]))).await.unwrap();
    let mut status = [0; 12];
    within("the response arrives", client.read_exact(&mut status)).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 413");
}
