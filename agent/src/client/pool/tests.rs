//! Requests on idle connections.

use http::{HeaderMap, Method};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::client::response;
use crate::config::{HttpClientConfig, Protocol, ServiceAddr, parse_addr};
use crate::limits::IDLE_CLOSE_WAIT;

/// The pool of a service that cannot be dialled: a request is answered on an idle connection or not at all.
fn pool() -> Pool {
    let Ok(ServiceAddr::Http(addr)) = parse_addr("127.0.0.1:1", Protocol::Http) else { unreachable!() };
    let connector = Connector::new(&addr, None, &HttpClientConfig::default()).unwrap();
    Pool::new((Scheme::HTTP, addr.authority().unwrap()), connector, (None, 9), 1)
}

/// An idle connection to a service that answers each request on it, until it is dropped.
async fn idle_connection(pool: &Pool) -> AbortOnDropHandle<()> {
    let (near, mut far) = duplex(1 << 10);
    let mut conn = H1Connection::open(Box::new(near), false).await.ok().unwrap();
    assert!(conn.finish().await);
    pool.put(conn);
    AbortOnDropHandle::new(tokio::spawn(async move {
        while far.read(&mut [0; 1 << 10]).await.is_ok_and(|read| read > 0) {
            far.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
    }))
}

/// One in ten quick POSTs was answered 502, where the service closes each connection behind its answer.
#[tokio::test(start_paused = true)]
async fn what_must_not_be_sent_twice_meets_no_close() {
    let pool = pool();
    let post = async || {
        let head = ServiceRequest::new(Method::POST, "/".parse().unwrap(), None, HeaderMap::new(), None);
        let began = Instant::now();
        let Ok((_, pooled)) = pool.send(Box::new(head), Body::default()).await else { return None };
        response::finish(pooled, &pool).await;
        Some(began.elapsed())
    };
    let kept = idle_connection(&pool).await;
    assert!(post().await.is_some_and(|waited| waited >= IDLE_CLOSE_WAIT));
    assert_eq!(post().await, Some(Duration::ZERO), "the service is known to keep its connections");

    // One that was closed without a word is a reason to look again.
    drop(idle_connection(&pool).await);
    assert_eq!(post().await, None, "it asks for a new connection");
    assert!(post().await.is_some_and(|waited| waited >= IDLE_CLOSE_WAIT));
    drop(kept);
}
