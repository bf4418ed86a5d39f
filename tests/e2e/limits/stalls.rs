//! Head-of-line blocking: clients and services that stop reading do not affect anyone else.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::TryStreamExt as _;
use http::Request;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use piko_test_support::program::{agent, cluster};
use piko_test_support::service::{Service, pattern};
use piko_test_support::{client, eventually, within};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::piko;

/// Far more than the buffers on the path can hold.
const BODY_LEN: u64 = 64 << 20;
/// Enough stalled streams to exhaust a 16 MiB tunnel window at 1 MiB each, twice over.
const STALLED: usize = 40;

/// Waits until `sent` stays the same while several small requests pass. Until the buffers on the path are full, another
/// transfer gets only its fair share of the CPU.
async fn wait_until_stalled(proxy: SocketAddr, sent: impl Fn() -> u64) {
    eventually("the transfers start", || async { (sent() >= STALLED as u64 * (64 << 10)).then_some(()) })
        .await;
    let mut unchanged = 0;
    while unchanged < 20 {
        let before = sent();
        let response = client::get(proxy, "/", &[("x-piko-endpoint", "other")]).await.unwrap();
        assert_eq!(response.status, 200);
        unchanged = if sent() == before { unchanged + 1 } else { 0 };
    }
    assert!(sent() < STALLED as u64 * BODY_LEN, "nobody stalled");
}

/// Connects clients that request large responses and never read them.
async fn stall(proxy: SocketAddr, endpoint: &str, service: &Service) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    for _ in 0..STALLED {
        let mut client = TcpStream::connect(proxy).await.unwrap();
        let head =
            format!("GET /bytes/{BODY_LEN} HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: {endpoint}\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        clients.push(client);
    }
    eventually("all requests reach the service", || async { (service.served() >= STALLED).then_some(()) })
        .await;
    wait_until_stalled(proxy, || service.sent()).await;
    clients
}

/// Asserts that small responses, large responses and uploads still work.
async fn assert_serves(proxy: SocketAddr, endpoint: &str) {
    let to = [("x-piko-endpoint", endpoint)];
    for _ in 0..3 {
        let response = within("another client's response", client::get(proxy, "/", &to)).await.unwrap();
        assert_eq!(response.status, 200);
    }
    // Each body exceeds a stream's window. A single large one would make the client's timeout a check of throughput.
    for _ in 0..4 {
        let response = within("a large response", client::get(proxy, "/bytes/2097152", &to)).await.unwrap();
        assert_eq!(response.body.len(), 2 << 20);
        let response = within("a large upload", client::send(proxy, "POST", "/upload", &to, response.body))
            .await
            .unwrap();
        assert!(response.text().contains("2097152"), "{}", response.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_readers_do_not_block_their_tunnel() {
    let nodes = cluster(piko(), 1, &[]).await;
    let one = Service::start("one").await;
    let other = Service::start("other").await;
    let second = format!("--endpoints=other/{}", other.addr);
    let _agent = agent(piko(), nodes[0].upstream, &format!("one/{}", one.addr), &[&second]);
    nodes[0].routes("one", 200).await;
    nodes[0].routes("other", 200).await;
    let stalled = stall(nodes[0].proxy, "one", &one).await;
    assert_serves(nodes[0].proxy, "one").await;
    assert_serves(nodes[0].proxy, "other").await;
    drop(stalled);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_readers_do_not_block_a_peer_link() {
    let nodes = cluster(piko(), 2, &[]).await;
    let one = Service::start("one").await;
    let other = Service::start("other").await;
    let _one = agent(piko(), nodes[1].upstream, &format!("one/{}", one.addr), &[]);
    let _other = agent(piko(), nodes[1].upstream, &format!("other/{}", other.addr), &[]);
    nodes[0].routes("one", 200).await;
    nodes[0].routes("other", 200).await;
    let stalled = stall(nodes[0].proxy, "one", &one).await;
    assert_serves(nodes[0].proxy, "one").await;
    assert_serves(nodes[0].proxy, "other").await;
    drop(stalled);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_uploads_do_not_block_other_requests() {
    let nodes = cluster(piko(), 2, &["--proxy.timeout=5m"]).await;
    let blocked = Service::start("deaf").await;
    let other = Service::start("other").await;
    let second = format!("--endpoints=other/{}", other.addr);
    let blocked_endpoint = format!("deaf/{}", blocked.addr);
    let _agent = agent(piko(), nodes[1].upstream, &blocked_endpoint, &[&second, "--timeout=5m"]);
    nodes[0].routes("deaf", 200).await;
    nodes[0].routes("other", 200).await;
    let mut uploads = JoinSet::new();
    let served = blocked.served();
    let sent = Arc::new(AtomicU64::new(0));
    for _ in 0..STALLED {
        let stream = TcpStream::connect(nodes[0].proxy).await.unwrap();
        let sent = Arc::clone(&sent);
        let chunks = pattern(BODY_LEN).inspect_ok(move |chunk| {
            sent.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        });
        uploads.spawn(async move {
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
            let body = StreamBody::new(Box::pin(chunks.map_ok(Frame::data)));
            let request = Request::builder().method("POST").uri("/hold").header("host", "x");
            let request = request.header("x-piko-endpoint", "deaf").body(body).unwrap();
            let _ = tokio::join!(connection, sender.send_request(request));
        });
    }
    eventually("all uploads have begun", || async { (blocked.served() >= served + STALLED).then_some(()) })
        .await;
    wait_until_stalled(nodes[0].proxy, || sent.load(Ordering::Relaxed)).await;
    assert_serves(nodes[0].proxy, "other").await;
    assert_serves(nodes[0].proxy, "deaf").await;
    assert!(uploads.try_join_next().is_none(), "an upload ended by itself");
}
