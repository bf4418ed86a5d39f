//! Frame floods from a node, which must not starve the agent's other tasks.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt as _;
use piko_test_support::http2::{END_HEADERS, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS, block, frame};
use piko_tunnel::handshake::CONTROL_PATH;
use piko_tunnel::session::agent::AgentSession;
use piko_tunnel::{Settings, TunnelConfig, limits};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, WriteHalf, duplex, split};

const CANCEL: [u8; 4] = 8u32.to_be_bytes();
fn head(method: &str, path: &str) -> Vec<u8> {
    block(&[(":method", method), (":scheme", "http"), (":authority", "a"), (":path", path)])
}

/// Returns an agent session whose node has opened and reset `streams` streams in one burst.
async fn flooded(streams: usize) -> (AgentSession<DuplexStream>, WriteHalf<DuplexStream>) {
    let settings = Settings {
        stream_window: 1 << 20,
        connection_window: 16 << 20,
        stall_timeout: None,
        ping_interval: Duration::from_secs(10),
        ping_timeout: Duration::from_secs(5),
        ..Settings::from(&TunnelConfig::default())
    };
    // The pipe holds the whole flood, as real socket buffers can hold megabytes.
    let (near, far) = duplex(8 << 20);
    let (mut read, mut write) = split(near);
    tokio::spawn(async move { while read.read(&mut [0; 65_536]).await.is_ok_and(|n| n > 0) {} });
    let begun =
        [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(HEADERS, END_HEADERS, 1, &head("POST", CONTROL_PATH))];
    write.write_all(&begun.concat()).await.unwrap();
    let (session, _control) = AgentSession::handshake(far, &settings).await.unwrap();
    let get = head("GET", "/");
    let flood = (0..streams).flat_map(|n| {
        let stream = 3 + 2 * u32::try_from(n).unwrap();
        [frame(HEADERS, END_HEADERS, stream, &get), frame(RST_STREAM, 0, stream, &CANCEL)].concat()
    });
    let flood: Vec<u8> = flood.collect();
    assert!(flood.len() < 8 << 20);
    write.write_all(&flood).await.unwrap();
    (session, write)
}

#[tokio::test]
async fn streams_that_were_reset_are_not_accepted() {
    let (mut session, mut write) = flooded(10).await;
    write.write_all(&frame(HEADERS, END_HEADERS, 23, &head("GET", "/open"))).await.unwrap();
    assert_eq!(session.accept().await.unwrap().unwrap().request.uri().path(), "/open");
}

/// The runtime is single-threaded, so a loop that never yields starves the other tasks and fails the test.
#[tokio::test]
async fn tasks_of_streams_that_were_reset_do_not_pile_up() {
    let streams = limits::MAX_PENDING_RESETS - 1;
    let (mut session, mut write) = flooded(streams).await;
    let last = 3 + 2 * u32::try_from(streams).unwrap();
    write.write_all(&frame(HEADERS, END_HEADERS, last, &head("GET", "/last"))).await.unwrap();
    let max = Arc::new(AtomicUsize::new(0));
    let running = Arc::new(AtomicUsize::new(0));
    let seen = max.clone();
    let mut accepting = Box::pin(async move {
        loop {
            let mut incoming = session.accept().await.unwrap().unwrap();
            if incoming.request.uri().path() == "/last" {
                break;
            }
            let running = running.clone();
            seen.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            tokio::spawn(async move {
                poll_fn(|cx| incoming.respond.poll_reset(cx)).await.unwrap();
                running.fetch_sub(1, SeqCst);
            });
        }
    });
    let mut polls = 0;
    let counted = poll_fn(move |cx| {
        polls += 1;
        accepting.poll_unpin(cx).map(|()| polls)
    });
    let polls = tokio::spawn(counted).await.unwrap();
    assert!(polls > streams / 1_000, "{streams} streams in {polls} polls");
    let max = max.load(SeqCst);
    assert!(max <= 1_000, "{max} tasks at once");
}

#[tokio::test]
async fn more_resets_at_once_than_streams_may_be_open_end_the_tunnel() {
    let (mut session, _open) = flooded(2 * limits::MAX_PENDING_RESETS).await;
    // Some are accepted before the rest was read.
    let ended = loop {
        match session.accept().await {
            Some(Ok(_)) => {}
            ended => break ended,
        }
    };
    assert!(matches!(ended, Some(Err(_))));
}

/// h2 reads for as long as frames are available, which could block the thread for half a second.
#[tokio::test]
async fn a_ping_flood_does_not_starve_other_tasks() {
    let (mut session, mut write) = flooded(0).await;
    write.write_all(&frame(PING, 0, 0, &[0; 8]).repeat(100_000)).await.unwrap();
    write.write_all(&frame(HEADERS, END_HEADERS, 3, &head("GET", "/"))).await.unwrap();
    let accepting =
        tokio::spawn(async move { session.accept().await.is_some_and(|accepted| accepted.is_ok()) });
    let mut turns = 0;
    while !accepting.is_finished() {
        tokio::task::yield_now().await;
        turns += 1;
    }
    assert!(accepting.await.unwrap());
    assert!(turns > 20, "{turns} turns");
}

/// Yielding after each stream would cost two polls of the session task per request.
#[tokio::test(start_paused = true)]
async fn a_batch_of_streams_is_accepted_without_yielding() {
    let (mut session, mut write) = flooded(0).await;
    for n in 0..10 {
        write.write_all(&frame(HEADERS, END_HEADERS, 3 + 2 * n, &head("GET", "/"))).await.unwrap();
    }
    session.accept().await.unwrap().unwrap();
    for _ in 1..10 {
        assert!(matches!(session.accept().now_or_never(), Some(Some(Ok(_)))));
    }
}
