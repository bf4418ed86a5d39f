//! Single-byte frames on a tunnel. Unread ones must not close the tunnel, and interactive ones are delivered promptly
//! despite other traffic.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use piko_test_support::http2::{DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, block, frame};
use piko_tunnel::handshake::CONTROL_PATH;
use piko_tunnel::session::agent::{AgentSession, Incoming};
use piko_tunnel::session::node;
use piko_tunnel::stream::send::{ChunkPosition, Sender};
use piko_tunnel::{Settings, TunnelConfig, limits};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const ACK: u8 = 1;

fn settings() -> Settings {
    Settings {
        stream_window: 8 << 20,
        connection_window: 32 << 20,
        stall_timeout: None,
        ping_interval: Duration::from_secs(10),
        ping_timeout: Duration::from_secs(5),
        ..Settings::from(&TunnelConfig::default())
    }
}

/// Accepts streams until the tunnel ends.
fn accepting(mut session: AgentSession<DuplexStream>) -> mpsc::Receiver<Incoming> {
    let (arrived, incoming) = mpsc::channel(100);
    tokio::spawn(async move {
        while let Some(Ok(incoming)) = session.accept().await {
            let _ = arrived.send(incoming).await;
        }
    });
    incoming
}

#[tokio::test]
async fn unread_single_byte_frames_do_not_close_the_tunnel() {
    // Each stream fits in its window, but together they far exceed h2's small-frame budget.
    const STREAMS: u32 = 4;
    const BYTES: usize = 200_000;
    assert!(BYTES < limits::START_WINDOW as usize);
    assert!(STREAMS as usize * BYTES * 255 > 3 * limits::MAX_SMALL_FRAMES);
    let (near, far) = duplex(1 << 20);
    let (mut read, mut write) = split(near);
    tokio::spawn(async move { while read.read(&mut [0; 65_536]).await.is_ok_and(|n| n > 0) {} });
    let head = |method, path| {
        block(&[(":method", method), (":scheme", "http"), (":authority", "a"), (":path", path)])
    };
    let begun =
        [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(HEADERS, END_HEADERS, 1, &head("POST", CONTROL_PATH))];
    write.write_all(&begun.concat()).await.unwrap();
    let (session, _control) = AgentSession::handshake(far, &settings()).await.unwrap();
    let mut incoming = accepting(session);
    // The agent's window applies once its SETTINGS are acknowledged.
    write.write_all(&frame(SETTINGS, ACK, 0, &[])).await.unwrap();

    let ids = (0..STREAMS).map(|n| 3 + 2 * n);
    let mut unread = Vec::new();
    for id in ids.clone() {
        write.write_all(&frame(HEADERS, END_HEADERS, id, &head("POST", "/"))).await.unwrap();
        unread.push(incoming.recv().await.unwrap());
    }
    // Interleave the streams so that no stream's frames are adjacent. The last byte identifies the stream.
    for n in 0..BYTES {
        let byte = |id: u32| if n == BYTES - 1 { id as u8 } else { n as u8 };
        let round: Vec<u8> = ids.clone().flat_map(|id| frame(DATA, 0, id, &[byte(id)])).collect();
        write.write_all(&round).await.unwrap();
    }
    // The tunnel still serves other streams, and no data is lost.
    write.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, 99, &head("GET", "/other"))).await.unwrap();
    let other = incoming.recv().await.expect("the tunnel is still open");
    assert_eq!(other.request.uri().path(), "/other");
    for (id, mut stream) in ids.zip(unread) {
        let mut bytes = Vec::new();
        let mut chunks = 0;
        while bytes.len() < BYTES {
            bytes.extend_from_slice(&stream.request.body_mut().data().await.unwrap().unwrap());
            chunks += 1;
        }
        let sent: Vec<u8> = (0..BYTES - 1).map(|n| n as u8).chain([id as u8]).collect();
        assert!(bytes == sent, "stream {id} is complete and in order");
        assert!(chunks < BYTES / 2, "{chunks} chunks: most should have been merged");
    }
}

#[tokio::test(start_paused = true)]
async fn an_interactive_stream_is_read_byte_by_byte_and_never_evicted() {
    const BYTES: u32 = 3_000;
    let (near, far) = duplex(64 << 10);
    let agents = tokio::spawn(async move {
        let (session, control) = AgentSession::handshake(far, &settings()).await.unwrap();
        (accepting(session), control)
    });
    let (opener, driver, _control) = node::handshake(near, &settings()).await.unwrap();
    tokio::spawn(driver.run());
    let (mut incoming, _agents_control) = agents.await.unwrap();
    let mut open = async || {
        let mut sender = opener.ready().await.unwrap();
        let requested = sender.send_request(Request::get("http://service/").body(()).unwrap(), true).unwrap();
        let Incoming { mut respond, .. } = incoming.recv().await.unwrap();
        let stream = respond.send_response(Response::new(()), false).unwrap();
        (opener.windows().receive(requested.0.await.unwrap().into_body()), stream, respond)
    };
    let (mut typed, mut keys, _respond) = open().await;
    let (mut loud, noise, _respond) = open().await;
    // Bulk traffic keeps triggering merge passes, including between keystrokes.
    let noise = tokio::spawn(async move {
        let chunk = Bytes::from(vec![0; 64 << 10]);
        let mut noise = Sender::unmetered(noise);
        while noise.data(chunk.clone(), ChunkPosition::NotLast).await.is_ok() {
            sleep(Duration::from_millis(1)).await;
        }
    });
    let draining = tokio::spawn(async move { while let Some(Ok(_)) = loud.data().await {} });
    // This reader is always waiting, including during merge passes.
    let (send, mut read) = mpsc::channel(1);
    let reading = tokio::spawn(async move {
        for _ in 0..BYTES {
            send.send(typed.data().await.unwrap().unwrap()).await.unwrap();
        }
        typed
    });
    for n in 0..BYTES {
        keys.send_data(vec![n as u8].into(), false).unwrap();
        let read = timeout(Duration::from_secs(1), read.recv()).await;
        assert_eq!(read.expect("its reader is woken").unwrap(), [n as u8][..]);
        // Some gaps are longer than the interval between merge passes.
        sleep(Duration::from_millis(if n % 2 == 0 { 5 } else { 25 })).await;
    }
    let mut typed = reading.await.unwrap();
    // A reader that pauses for minutes still gets everything typed in the meantime.
    for n in 0..BYTES {
        keys.send_data(vec![n as u8].into(), false).unwrap();
        sleep(Duration::from_millis(50)).await;
    }
    let mut late = Vec::new();
    while late.len() < BYTES as usize {
        late.extend_from_slice(&typed.data().await.unwrap().unwrap());
    }
    assert_eq!(late, (0..BYTES).map(|n| n as u8).collect::<Vec<_>>());
    assert_eq!(opener.windows().stalled(), 0, "no stream was evicted");
    noise.abort();
    draining.abort();
}
