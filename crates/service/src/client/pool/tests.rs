//! Tests for the reuse of idle connections.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::address::Address;
use crate::client::response;
use crate::limits::IDLE_CLOSE_WAIT;

/// Returns a pool for an unreachable service, so that requests succeed only on idle connections.
fn pool() -> Pool {
    let connector = Connector::new(&Address::Tcp { host: "127.0.0.1".into(), port: 1 }, None, false, None);
    let origin = (Scheme::HTTP, Authority::from_static("127.0.0.1:1"));
    Pool::new(origin, connector.unwrap(), IdleLimits { timeout: None, max: 9 }, 1)
}

/// Adds an idle connection whose service responds to every request until the handle is dropped.
async fn idle_connection(pool: &Pool) -> AbortOnDropHandle<()> {
    let (near, mut far) = duplex(1 << 10);
    pool.put(H1Connection::new(Box::new(near)));
    AbortOnDropHandle::new(tokio::spawn(async move {
        while far.read(&mut [0; 1 << 10]).await.is_ok_and(|read| read > 0) {
            far.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
    }))
}

/// This guards against 502s from a service that closes each connection right after its response.
#[tokio::test(start_paused = true)]
async fn non_retryable_request_waits_for_a_possible_close() {
    let pool = pool();
    let post = async || {
        let head = ServiceRequest::new(Method::POST, "/".parse().unwrap(), None, HeaderMap::new(), None);
        let began = Instant::now();
        let Ok((_, pooled)) = pool.send(&head, Body::default(), &|_, _| {}).await else { return None };
        response::finish(pooled, &pool).await;
        Some(began.elapsed())
    };
    let kept = idle_connection(&pool).await;
    assert!(post().await.is_some_and(|waited| waited >= IDLE_CLOSE_WAIT));
    assert_eq!(post().await, Some(Duration::ZERO), "the service is known to keep its connections");

    // An unannounced close brings the wait back.
    drop(idle_connection(&pool).await);
    assert_eq!(post().await, None, "a new connection is attempted");
    assert!(post().await.is_some_and(|waited| waited >= IDLE_CLOSE_WAIT));
    drop(kept);
}
