//! Abusive HTTP/2 clients: each is disconnected with a reason, and other clients are unaffected.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use piko_test_support::http2::{
    DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, PREFACE, PRIORITY, RST_STREAM, SETTINGS,
    WINDOW_UPDATE, frame, read_frame, request,
};
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::piko;

const UNKNOWN: u8 = 0xbe;
/// `:status: 200` from the static table (RFC 7541, appendix A).
const STATUS_200: u8 = 0x88;
const NO_ERROR: u32 = 0;
const ENHANCE_YOUR_CALM: u32 = 11;
/// Number of frames after which the node must have closed a flooding connection.
const MAX_FLOOD_FRAMES: usize = 200_000;

async fn setup(flags: &[&str]) -> (Node, Service, Program) {
    let node = Node::start(piko(), &[], flags);
    let service = Service::start("one").await;
    node.ready().await;
    let agent = agent(piko(), node.upstream, &format!("my-endpoint/{}", service.addr), &[]);
    node.routes("my-endpoint", 200).await;
    (node, service, agent)
}

/// The way a connection closed, as seen by the client.
#[derive(Debug, PartialEq, Eq)]
enum CloseKind {
    /// GOAWAY with this error code.
    GoAway(u32),
    /// Closed without GOAWAY.
    Closed,
}

/// Sends frames from `next` in a loop while reading, until the connection closes.
async fn flood(addr: SocketAddr, first: Vec<u8>, next: impl Fn(u32) -> Vec<u8>) -> CloseKind {
    let stream = TcpStream::connect(addr).await.unwrap();
    let (read, mut write) = stream.into_split();
    let ended = tokio::spawn(async move {
        let mut read = BufReader::new(read);
        while let Some(frame) = read_frame(&mut read).await {
            if frame.kind == GOAWAY {
                return CloseKind::GoAway(frame.word(4));
            }
        }
        CloseKind::Closed
    });
    let begun = [PREFACE, &frame(SETTINGS, 0, 0, &[]), &first].concat();
    let mut sent = write.write_all(&begun).await.is_ok();
    let mut n = 0;
    while sent && !ended.is_finished() {
        assert!((n as usize) < MAX_FLOOD_FRAMES, "the flood was never stopped");
        let many: Vec<u8> = (n..n + 100).flat_map(&next).collect();
        sent = write.write_all(&many).await.is_ok();
        n += 100;
    }
    let ended = tokio::time::timeout(Duration::from_secs(20), ended).await;
    ended.expect("the connection is kept").unwrap()
}

async fn closed_count(node: &Node, reason: &str) -> f64 {
    node.metric(&format!("piko_port_cut_total{{port=\"proxy\",reason=\"{reason}\"}}")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_frame_flood_gets_enhance_your_calm() {
    let (node, _service, _agent) = setup(&[]).await;
    let floods: [(&str, u8, u32, &[u8]); 5] = [
        ("PING", PING, 0, b"pingping"),
        ("SETTINGS", SETTINGS, 0, b"\0\x04\0\0\xff\xff"),
        ("PRIORITY", PRIORITY, 9, b"\0\0\0\0\x01"),
        ("WINDOW_UPDATE", WINDOW_UPDATE, 0, b"\0\0\0\x01"),
        ("unknown frames", UNKNOWN, 0, b"?"),
    ];
    for (n, (name, kind, stream, payload)) in floods.into_iter().enumerate() {
        let ended = flood(node.proxy, Vec::new(), |_| frame(kind, 0, stream, payload)).await;
        // The connection may be reset before the client reads the GOAWAY.
        assert!(
            matches!(ended, CloseKind::GoAway(ENHANCE_YOUR_CALM) | CloseKind::Closed),
            "{name}: {ended:?}"
        );
        assert_eq!(closed_count(&node, "control_flood").await, (n + 1) as f64, "{name}");
        node.routes("my-endpoint", 200).await;
    }
    let lines = node.program.log().lines().filter(|line| line.contains("control_flood")).count();
    assert_eq!(lines, 1, "one line a minute");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_data_flood_closes_the_connection() {
    let (node, _service, _agent) = setup(&[]).await;
    let post = frame(HEADERS, END_HEADERS, 1, &request("POST", &[]));
    let ended = flood(node.proxy, post, |_| frame(DATA, 0, 1, &[])).await;
    assert!(matches!(ended, CloseKind::GoAway(ENHANCE_YOUR_CALM) | CloseKind::Closed), "{ended:?}");
    node.routes("my-endpoint", 200).await;
}

/// Google Cloud's load balancers send these.
#[tokio::test]
async fn an_empty_data_frame_in_each_request_is_no_flood() {
    let (node, _service, _agent) = setup(&[]).await;
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    client.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
    for stream in (1..300).step_by(2) {
        let post = [
            frame(HEADERS, END_HEADERS, stream, &request("POST", &[("content-length", "4")])),
            frame(DATA, 0, stream, b"body"),
            frame(DATA, 0, stream, &[]),
            frame(DATA, END_STREAM, stream, &[]),
        ];
        client.write_all(&post.concat()).await.unwrap();
        loop {
            let frame = within("a response", read_frame(&mut client)).await.expect("the connection is open");
            assert_ne!(frame.kind, GOAWAY, "at stream {stream}");
            if frame.kind == HEADERS {
                assert_eq!(frame.payload[0], STATUS_200);
                break;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rapid_resets_close_the_connection() {
    let (node, _service, _agent) = setup(&[]).await;
    let ended = flood(node.proxy, Vec::new(), |n| {
        let stream = 2 * n + 1;
        let request = frame(HEADERS, END_HEADERS | END_STREAM, stream, &request("GET", &[]));
        [request, frame(RST_STREAM, 0, stream, &8u32.to_be_bytes())].concat()
    })
    .await;
    assert!(matches!(ended, CloseKind::GoAway(ENHANCE_YOUR_CALM) | CloseKind::Closed), "{ended:?}");
    node.routes("my-endpoint", 200).await;
}

/// CVE-2025-8671: frames that make the node reset the client's streams.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn provoked_resets_close_the_connection() {
    let (node, _service, _agent) = setup(&[]).await;
    let ended = flood(node.proxy, Vec::new(), |n| {
        let stream = 2 * n + 1;
        let request = frame(HEADERS, END_HEADERS | END_STREAM, stream, &request("GET", &[]));
        [request, frame(WINDOW_UPDATE, 0, stream, &0u32.to_be_bytes())].concat()
    })
    .await;
    assert_ne!(ended, CloseKind::GoAway(NO_ERROR));
    node.routes("my-endpoint", 200).await;
}

/// `:method: GET` 15,000 times in 15 KB. Each block costs a millisecond, so only a few are tolerated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pseudo_header_flood_closes_the_connection() {
    let (node, _service, _agent) = setup(&[]).await;
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    client.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
    let bomb = [request("GET", &[]), vec![0x82; 15_000]].concat();
    for n in 0..40u32 {
        if client.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, 2 * n + 1, &bomb)).await.is_err() {
            break;
        }
    }
    let closed = tokio::time::timeout(Duration::from_secs(20), client.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "the connection is kept");
    node.routes("my-endpoint", 200).await;
}

#[tokio::test]
async fn idle_connection_gets_goaway() {
    let (node, _service, _agent) = setup(&["--proxy.http.idle-timeout=1s"]).await;
    let request = frame(HEADERS, END_HEADERS | END_STREAM, 1, &request("GET", &[]));
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    client.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &request].concat()).await.unwrap();
    let mut all = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(20), client.read_to_end(&mut all)).await;
    read.expect("the connection never closed").unwrap();
    let goaway = frame(GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\0idle");
    assert!(all.ends_with(&goaway), "{all:?}");
    assert!(closed_count(&node, "idle").await >= 1.0);
}

#[tokio::test]
async fn incomplete_header_block_times_out() {
    let (node, _service, _agent) = setup(&["--proxy.http.read-header-timeout=1s"]).await;
    // Send a complete request first, so that the limits for new connections no longer apply.
    let whole = frame(HEADERS, END_HEADERS | END_STREAM, 1, &request("GET", &[]));
    let half = frame(HEADERS, END_STREAM, 3, &request("GET", &[]));
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    client.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &whole, &half].concat()).await.unwrap();
    let read = tokio::time::timeout(Duration::from_secs(20), client.read_to_end(&mut Vec::new())).await;
    assert!(read.is_ok(), "the connection never closed");
    assert!(closed_count(&node, "slow_head").await >= 1.0);
}

/// Connects a well-behaved h2 client.
async fn connect(addr: SocketAddr) -> h2::client::SendRequest<Bytes> {
    let stream = TcpStream::connect(addr).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_rejected_posts_keep_the_connection_open() {
    let (node, _service, _agent) = setup(&[]).await;
    let sender = connect(node.proxy).await;
    for _ in 0..200 {
        let mut responses = Vec::new();
        for _ in 0..50 {
            let mut sender = sender.clone().ready().await.expect("the connection is kept");
            let post = Request::builder().method(Method::POST).uri("http://nobody.example/");
            let (response, mut body) = sender.send_request(post.body(()).unwrap(), false).unwrap();
            // The error response may arrive first.
            let _ = body.send_data(Bytes::from_static(&[7; 4096]), true);
            responses.push(response);
        }
        for response in responses {
            let response = response.await.expect("the connection is kept");
            assert_eq!(response.status(), 502);
            // Drain the body: h2 counts data for dropped responses, and closes the client's connection after 1,024 of
            // them.
            let mut body = response.into_body();
            while let Some(data) = body.data().await {
                body.flow_control().release_capacity(data.unwrap().len()).unwrap();
            }
        }
    }
    let mut sender = sender.ready().await.unwrap();
    let get = Request::get("http://my-endpoint.example/").body(()).unwrap();
    let (response, _) = sender.send_request(get, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_headers_return_431_for_that_stream_only() {
    let (node, _service, _agent) = setup(&[]).await;
    let sender = connect(node.proxy).await;
    let mut get = Request::get("http://my-endpoint.example/");
    for n in 0..20 {
        get = get.header(format!("x-{n}"), "x".repeat(10_000));
    }
    let mut ready = sender.clone().ready().await.unwrap();
    let (response, _) = ready.send_request(get.body(()).unwrap(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 431);
    let mut ready = sender.ready().await.unwrap();
    let get = Request::get("http://my-endpoint.example/").body(()).unwrap();
    let (response, _) = ready.send_request(get, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
}

/// Each tiny header costs the node about 300 bytes for as long as the request is in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_headers_return_431() {
    let (node, _service, _agent) = setup(&[]).await;
    let mut get = Request::get("http://my-endpoint.example/");
    for n in 0..1_000 {
        get = get.header(format!("x-{n}"), "x");
    }
    let mut sender = connect(node.proxy).await.ready().await.unwrap();
    let (response, _) = sender.send_request(get.body(()).unwrap(), true).unwrap();
    let response = response.await.unwrap();
    assert_eq!(response.status(), 431);
    assert_eq!(response.headers()["x-piko-error"], "headers_too_large");
}

/// Ordinary cancellations, such as those a proxy relays for its users, are not treated as a rapid reset attack.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_cancellations_keep_the_connection_open() {
    let (node, _service, _agent) = setup(&[]).await;
    let sender = connect(node.proxy).await;
    let served = async |count: f64| {
        eventually("the in-flight count matches", || async {
            (node.metric("piko_proxy_requests_in_flight").await == count).then_some(())
        })
        .await;
    };
    for _ in 0..20 {
        let mut responses = Vec::new();
        for _ in 0..50 {
            let mut ready = sender.clone().ready().await.expect("the connection is kept");
            let get = Request::get("http://my-endpoint.example/slow/60000").body(()).unwrap();
            responses.push(ready.send_request(get, true).unwrap().0);
        }
        served(50.0).await;
        drop(responses);
        served(0.0).await;
    }
    let mut ready = sender.ready().await.unwrap();
    let get = Request::get("http://my-endpoint.example/").body(()).unwrap();
    let (response, _) = ready.send_request(get, true).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
}
