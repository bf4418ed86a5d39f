//! Large, endless and slow bodies: bounded memory and backpressure.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::Request;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::{Service, pattern};
use piko_test_support::{eventually, within};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

const GIB: u64 = 1 << 30;
/// Upper bound on all windows and buffers across both hops. Far smaller than a test body.
const MAX_BUFFERED: u64 = 64 << 20;

struct Hop {
    nodes: Vec<Node>,
    service: Service,
    agent: Program,
}

impl Hop {
    /// Starts two nodes. The client connects to one and the agent to the other.
    async fn open(flags: &[&str], agent_flags: &[&str]) -> Hop {
        let nodes = cluster(piko(), 2, flags).await;
        let service = Service::start("one").await;
        let endpoint = format!("my-endpoint/{}", service.addr);
        let agent = agent(piko(), nodes[0].upstream, &endpoint, agent_flags);
        nodes[1].routes("my-endpoint", 200).await;
        Hop { nodes, service, agent }
    }

    fn proxy(&self) -> SocketAddr {
        self.nodes[1].proxy
    }

    /// Returns the resident memory of each process on the path, in bytes.
    fn memory(&self) -> [u64; 3] {
        [self.nodes[0].program.rss(), self.nodes[1].program.rss(), self.agent.rss()]
    }

    fn assert_memory_bounded(&self, before: [u64; 3]) {
        for (before, after) in before.into_iter().zip(self.memory()) {
            let grown = after.saturating_sub(before);
            assert!(grown < MAX_BUFFERED, "a process grew by {} MiB", grown >> 20);
        }
    }
}

/// An agent with twenty idle event streams still gets its share of requests, from its own node and from a peer.
#[tokio::test]
async fn open_event_streams_do_not_count_as_upstream_load() {
    let hop = Hop::open(&[], &[]).await;
    let mut open = Vec::new();
    for n in 0..20 {
        open.push(send_request(hop.nodes[n % 2].proxy, request_to("/sse").body(empty_body()).unwrap()).await);
    }
    let other = Service::start("two").await;
    let endpoint = format!("my-endpoint/{}", other.addr);
    let _other = agent(piko(), hop.nodes[0].upstream, &endpoint, &[]);
    hop.nodes[0].upstreams(2).await;
    eventually("both nodes know the other agent", || async {
        let before = other.served();
        hop.nodes[1].routes("my-endpoint", 200).await;
        (other.served() > before).then_some(())
    })
    .await;
    for node in &hop.nodes {
        let before = hop.service.served();
        for _ in 0..100 {
            node.routes("my-endpoint", 200).await;
        }
        let served = hop.service.served() - before;
        assert!(served >= 20, "{served} of 100, with {} streams open", open.len());
    }
}

/// Sends one request on a new connection.
async fn send_request<B>(
    proxy: SocketAddr,
    request: Request<B>,
) -> (http::Response<Incoming>, AbortOnDropHandle<()>)
where
    B: hyper::body::Body<Data = Bytes, Error = std::io::Error> + Send + Unpin + 'static,
{
    let stream = TcpStream::connect(proxy).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    let connection = tokio::spawn(async move { drop(connection.await) });
    (sender.send_request(request).await.unwrap(), AbortOnDropHandle::new(connection))
}

fn request_to(path: &str) -> http::request::Builder {
    Request::builder().uri(path).header("host", "x").header("x-piko-endpoint", "my-endpoint")
}

fn empty_body() -> http_body_util::combinators::BoxBody<Bytes, std::io::Error> {
    http_body_util::Empty::new().map_err(|never| match never {}).boxed()
}

async fn hash(chunks: impl futures_util::Stream<Item = Result<Bytes, std::io::Error>>) -> String {
    let hash =
        chunks.try_fold(Sha256::new(), async |hash, chunk| Ok(hash.chain_update(chunk))).await.unwrap();
    hash.finalize().iter().map(|b| format!("{b:02x}")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_gib_upload_and_download_arrive_intact() {
    let hop = Hop::open(&[], &[]).await;
    let expected = hash(pattern(GIB)).await;
    let before = hop.memory();

    let (response, _open) =
        send_request(hop.proxy(), request_to("/bytes/1073741824").body(empty_body()).unwrap()).await;
    assert_eq!(response.headers()["content-length"], "1073741824");
    let chunks = response.into_body().into_data_stream().map_err(std::io::Error::other);
    assert_eq!(hash(chunks).await, expected);

    for length in [Some(GIB), None] {
        let mut request = request_to("/upload").method("POST");
        if let Some(length) = length {
            request = request.header("content-length", length);
        }
        let body = StreamBody::new(Box::pin(pattern(GIB).map_ok(Frame::data)));
        let (response, _open) = send_request(hop.proxy(), request.body(body).unwrap()).await;
        let reply = response.into_body().collect().await.unwrap().to_bytes();
        let reply: serde_json::Value = serde_json::from_slice(&reply).unwrap();
        assert_eq!(reply, serde_json::json!({ "bytes": GIB, "sha256": expected }));
    }
    hop.assert_memory_bounded(before);
}

#[tokio::test]
async fn events_arrive_one_by_one_for_a_minute() {
    let hop = Hop::open(&["--proxy.timeout=2s"], &["--timeout=2s"]).await;
    let (response, _open) = send_request(hop.proxy(), request_to("/sse").body(empty_body()).unwrap()).await;
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut events = response.into_body().into_data_stream();
    for n in 0..=60 {
        let event = within("the next event", events.next()).await.unwrap().unwrap();
        assert_eq!(event, format!("data: {n}\n\n"));
    }
}

/// Waits until a counter is unchanged for a second, and returns it.
async fn wait_until_stable(what: &str, count: impl Fn() -> u64) -> u64 {
    let mut last = (count(), tokio::time::Instant::now());
    eventually(what, || {
        let now = count();
        if now != last.0 {
            last = (now, tokio::time::Instant::now());
        }
        let done = last.1.elapsed() > Duration::from_secs(1) && now > 0;
        async move { done.then_some(now) }
    })
    .await
}

#[tokio::test]
async fn slow_client_applies_backpressure_to_the_service() {
    let hop = Hop::open(&[], &[]).await;
    let before = hop.memory();
    let (mut response, _open) =
        send_request(hop.proxy(), request_to("/bytes/1073741824").body(empty_body()).unwrap()).await;
    let sent = wait_until_stable("the service is blocked", || hop.service.sent()).await;
    assert!(sent < MAX_BUFFERED, "{} MiB were taken from the service", sent >> 20);
    hop.assert_memory_bounded(before);
    // Other requests on the same tunnel are not blocked.
    hop.nodes[1].routes("my-endpoint", 200).await;
    // The stalled response resumes once it is read.
    let mut read = 0;
    while read < 2 * MAX_BUFFERED {
        let frame = within("the body resumes", response.body_mut().frame()).await.unwrap().unwrap();
        read += frame.data_ref().map_or(0, |data| data.len() as u64);
    }
}

#[tokio::test]
async fn slow_service_applies_backpressure_to_the_client() {
    let hop = Hop::open(&["--proxy.timeout=0"], &["--timeout=0"]).await;
    let before = hop.memory();
    let sent = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
    let counted = sent.clone();
    let body = pattern(GIB).map_ok(move |chunk| {
        counted.fetch_add(chunk.len() as u64, std::sync::atomic::Ordering::SeqCst);
        Frame::data(chunk)
    });
    let request = request_to("/hold").method("POST").body(StreamBody::new(Box::pin(body))).unwrap();
    let proxy = hop.proxy();
    let _upload =
        AbortOnDropHandle::new(tokio::spawn(async move { send_request(proxy, request).await.0.status() }));
    let count = || sent.load(std::sync::atomic::Ordering::SeqCst);
    let taken = wait_until_stable("the client is blocked", count).await;
    assert!(taken < MAX_BUFFERED, "{} MiB were taken from the client", taken >> 20);
    hop.assert_memory_bounded(before);
    hop.nodes[1].routes("my-endpoint", 200).await;
}

#[tokio::test]
async fn slow_upload_does_not_trigger_the_response_timeout() {
    let hop = Hop::open(&["--proxy.timeout=1s"], &["--timeout=1s"]).await;
    let chunks = futures_util::stream::iter(0..8).then(|n| async move {
        // Two seconds in total, twice the timeout.
        tokio::time::sleep(Duration::from_millis(250)).await;
        Ok(Frame::data(Bytes::from(format!("{n}"))))
    });
    let request = request_to("/upload").method("POST").body(StreamBody::new(Box::pin(chunks))).unwrap();
    let (response, _open) = send_request(hop.proxy(), request).await;
    assert_eq!(response.status(), 200);
    let reply = response.into_body().collect().await.unwrap().to_bytes();
    assert!(String::from_utf8_lossy(&reply).contains("\"bytes\":8"));
}

#[tokio::test]
async fn client_disconnect_cancels_the_service_request() {
    let hop = Hop::open(&[], &[]).await;
    let (mut response, open) =
        send_request(hop.proxy(), request_to("/sse").body(empty_body()).unwrap()).await;
    response.body_mut().frame().await.unwrap().unwrap();
    assert_eq!(hop.service.streaming(), 1);
    drop((response, open));
    eventually("the service sees the disconnect", || async { (hop.service.streaming() == 0).then_some(()) })
        .await;
}

/// 64 MiB in both directions at once. Neither direction may block the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_carries_bulk_data_in_both_directions() {
    use futures_util::SinkExt as _;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
    const MESSAGES: u32 = 1024;
    let hop = Hop::open(&[], &[]).await;
    let before = hop.memory();
    let mut request = format!("ws://{}/ws", hop.proxy()).into_client_request().unwrap();
    request.headers_mut().insert("x-piko-endpoint", "my-endpoint".parse().unwrap());
    let stream = TcpStream::connect(hop.proxy()).await.unwrap();
    let (socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    let (mut write, mut read) = socket.split();
    let message = |n: u32| Message::binary(n.to_be_bytes().repeat(16 << 10));
    let sending = tokio::spawn(async move {
        for n in 0..MESSAGES {
            write.send(message(n)).await.unwrap();
        }
        write
    });
    within("every message comes back", async {
        for n in 0..MESSAGES {
            assert!(read.next().await.unwrap().unwrap() == message(n), "message {n} differs");
        }
    })
    .await;
    drop(sending.await.unwrap());
    hop.assert_memory_bounded(before);
}
