//! An HTTP/2 service that streams small messages to clients that have paused.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use piko_test_support::program::{Node, agent};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

use crate::piko;

const MESSAGE: &[u8] = b"a message, 20 bytes.";
const CLIENTS: usize = 4;

async fn stream(mut respond: SendResponse<Bytes>, sent: Arc<AtomicUsize>) -> Option<()> {
    let mut stream = respond.send_response(http::Response::new(()), false).ok()?;
    loop {
        stream.reserve_capacity(MESSAGE.len());
        while stream.capacity() < MESSAGE.len() {
            poll_fn(|cx| stream.poll_capacity(cx)).await?.ok()?;
        }
        stream.send_data(Bytes::from_static(MESSAGE), false).ok()?;
        sent.fetch_add(1, SeqCst);
        tokio::task::coop::consume_budget().await;
    }
}

/// Unmerged, the frames in one stream's window take about 15 MiB.
#[tokio::test]
async fn a_paused_stream_holds_about_its_window() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = Node::start(piko(), &[], &["--tunnel.stream-window=256KiB"]);
    node.ready().await;
    let agent =
        agent(piko(), node.upstream, &format!("events/h2c://{}", listener.local_addr().unwrap()), &[]);
    node.upstreams(1).await;
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = sent.clone();
    tokio::spawn(async move {
        while let Ok((io, _)) = listener.accept().await {
            let counter = counter.clone();
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(io).await.ok()?;
                while let Some(Ok((_, respond))) = connection.accept().await {
                    tokio::spawn(stream(respond, counter.clone()));
                }
                Some(())
            });
        }
    });
    let before = agent.rss();
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut client = socket.connect(node.proxy).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nhost: events.example.com\r\n\r\n").await.unwrap();
        client.read_exact(&mut [0; 12]).await.unwrap();
        clients.push(client);
    }
    // The streams stall once every window on the way is full.
    let mut last = 0;
    while std::mem::replace(&mut last, sent.load(SeqCst)) != sent.load(SeqCst) {
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    assert!(last * MESSAGE.len() >= CLIENTS << 20, "the windows were not filled: {last} messages");
    let growth = agent.rss().saturating_sub(before) >> 20;
    assert!(growth < 32, "the agent grew by {growth} MiB");
}
