//! Bodies in small chunks: delivered complete, in order, without delay, and without endangering the tunnel.

use std::net::SocketAddr;

use bytes::Bytes;
use http::Request;
use piko_test_support::client::raw;
use piko_test_support::program::{agent, cluster};
use piko_test_support::service::Service;
use piko_test_support::within;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::piko;

/// The service's response framing.
#[derive(Clone, Copy, Debug)]
enum Framing {
    Chunked,
    Length,
    Close,
}

/// Chunks with sizes around the coalescing threshold.
fn chunks() -> Vec<Vec<u8>> {
    let size = |n: usize| [1, 2, 7, 157, 1_000, 1_023, 1_024, 1_025, 20_000, 3][n % 10];
    (0..60).map(|n| (0..size(n)).map(|at| ((n * 31 + at * 7) % 251) as u8).collect()).collect()
}

/// Starts a service that responds to `/` with an empty body, and otherwise with the chunks in the framing that the path
/// names. With `go`, it writes one chunk per message. Without, it writes all at once.
async fn service(go: Option<mpsc::Receiver<()>>) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut go = go;
        while let Ok((stream, _)) = listener.accept().await {
            // Ignore errors: the test's client reports any that matter.
            let _ = serve(stream, &mut go).await;
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

async fn serve(mut stream: TcpStream, go: &mut Option<mpsc::Receiver<()>>) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    let framing = match head.split(|byte| *byte == b' ').nth(1) {
        Some(b"/chunked") => Framing::Chunked,
        Some(b"/length") => Framing::Length,
        Some(b"/close") => Framing::Close,
        _ => {
            return stream
                .write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                .await;
        }
    };
    let chunks = chunks();
    let framed = match framing {
        Framing::Chunked => "transfer-encoding: chunked\r\n".to_owned(),
        Framing::Length => format!("content-length: {}\r\n", chunks.concat().len()),
        Framing::Close => String::new(),
    };
    stream.write_all(format!("HTTP/1.1 200 OK\r\nconnection: close\r\n{framed}\r\n").as_bytes()).await?;
    for chunk in chunks {
        if let Some(go) = go {
            go.recv().await;
        }
        let chunk = match framing {
            Framing::Chunked => [format!("{:x}\r\n", chunk.len()).as_bytes(), &chunk, b"\r\n"].concat(),
            Framing::Length | Framing::Close => chunk,
        };
        stream.write_all(&chunk).await?;
    }
    if let Framing::Chunked = framing {
        stream.write_all(b"0\r\n\r\n").await?;
    }
    stream.shutdown().await
}

const FRAMINGS: [Framing; 3] = [Framing::Chunked, Framing::Length, Framing::Close];

fn path(framing: Framing) -> String {
    format!("/{framing:?}").to_lowercase()
}

/// Fetches the body over HTTP/2 with h2's default limits. Calls `read` with the running total after each chunk.
async fn get_http2(addr: SocketAddr, framing: Framing, mut read: impl AsyncFnMut(usize)) -> Vec<u8> {
    let stream = TcpStream::connect(addr).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::get(format!("http://pieces.example.com{}", path(framing))).body(()).unwrap();
    let (response, _) = client.ready().await.unwrap().send_request(request, true).unwrap();
    let mut all = Vec::new();
    let mut body = response.await.unwrap().into_body();
    read(0).await;
    while let Some(data) = body.data().await {
        let data: Bytes = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        all.extend_from_slice(&data);
        read(all.len()).await;
    }
    all
}

#[tokio::test]
async fn chunks_are_forwarded_without_delay() {
    let nodes = cluster(piko(), 2, &[]).await;
    let (send, receive) = mpsc::channel(1);
    let (addr, _service) = service(Some(receive)).await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("pieces/{addr}"), &[]);
    let ends: Vec<usize> = chunks()
        .iter()
        .scan(0, |end, chunk| {
            *end += chunk.len();
            Some(*end)
        })
        .collect();
    for node in &nodes {
        node.routes("pieces", 200).await;
        for framing in FRAMINGS {
            // Each chunk is sent only after the previous ones arrive, so buffering one would deadlock.
            let mut requested = 0usize;
            let read = async |so_far: usize| {
                let last = requested.checked_sub(1).map_or(0, |n| ends[n]);
                if so_far == last && requested < ends.len() {
                    requested += 1;
                    send.send(()).await.unwrap();
                }
            };
            let all = within(&format!("{framing:?}"), get_http2(node.proxy, framing, read)).await;
            assert_eq!(all, chunks().concat(), "{framing:?}");
        }
    }
}

#[tokio::test]
async fn burst_of_chunks_arrives_intact_and_in_order() {
    let nodes = cluster(piko(), 2, &[]).await;
    let (addr, _service) = service(None).await;
    let _agent = agent(piko(), nodes[0].upstream, &format!("pieces/{addr}"), &[]);
    for node in &nodes {
        node.routes("pieces", 200).await;
        for framing in FRAMINGS {
            let all = within(&format!("{framing:?}"), get_http2(node.proxy, framing, async |_| ())).await;
            assert_eq!(all, chunks().concat(), "{framing:?} over HTTP/2");
            // HTTP/1.0 has no chunked encoding, so the client reads the plain body.
            let request = format!("GET {} HTTP/1.0\r\nx-piko-endpoint: pieces\r\n\r\n", path(framing));
            let mut stream = TcpStream::connect(node.proxy).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut read = Vec::new();
            within("a response", stream.read_to_end(&mut read)).await.unwrap();
            let head = read.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
            assert_eq!(read[head + 4..], chunks().concat(), "{framing:?} over HTTP/1.0");
        }
    }
    let direct = raw(addr, b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(direct.starts_with("HTTP/1.1 200"), "the service is still there: {direct}");
}

/// One frame per chunk would make h2 close the tunnel (`too_many_data_frames`) and fail every request on it.
#[tokio::test]
async fn upload_in_tiny_chunks_does_not_close_the_tunnel() {
    const CHUNKS: usize = 400_000;
    let nodes = cluster(piko(), 2, &[]).await;
    let service = Service::start("one").await;
    let agent = agent(piko(), nodes[0].upstream, &format!("pieces/{}", service.addr), &[]);
    let body = "1\r\nx\r\n".repeat(CHUNKS);
    for node in &nodes {
        node.routes("pieces", 200).await;
        let head = "POST /upload HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: pieces\r\nconnection: close\r\n";
        let request = format!("{head}transfer-encoding: chunked\r\n\r\n{body}0\r\n\r\n");
        let response = raw(node.proxy, request.as_bytes()).await.unwrap();
        assert!(response.contains(&format!("\"bytes\":{CHUNKS}")), "{response}");
    }
    assert!(!agent.log().contains("disconnected"), "{}", agent.log());
}
