//! Periodic coalescing of unread request bodies. h2 buffers each frame separately, so 2 MB of one-byte frames would
//! otherwise use about 100 MB of memory.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::exchange::Http2;

/// The minimum time between passes. A few thousand frames can arrive in it.
const INTERVAL: Duration = Duration::from_millis(1);

/// The request bodies of one connection that are still arriving.
pub(crate) struct UnreadBodies {
    bodies: Vec<Weak<Http2>>,
    /// The earliest time of the next pass.
    next: Instant,
}

impl UnreadBodies {
    pub(crate) fn new() -> UnreadBodies {
        UnreadBodies { bodies: Vec::new(), next: Instant::now() }
    }

    /// Tracks a request whose body is incomplete.
    pub(crate) fn add(&mut self, exchange: &Arc<Http2>) {
        self.bodies.push(Arc::downgrade(exchange));
    }

    /// Coalesces the frames of every tracked body, at most once per [`INTERVAL`]. The caller does this after every read
    /// from the connection.
    pub(crate) fn coalesce(&mut self) {
        if self.bodies.is_empty() || Instant::now() < self.next {
            return;
        }
        self.bodies.retain(|body| body.upgrade().is_some_and(|body| body.coalesce()));
        self.next = Instant::now() + INTERVAL;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use piko_test_support::http2::{DATA, END_HEADERS, HEADERS, PREFACE, SETTINGS, frame, request};
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::time::advance;

    use super::*;
    use crate::downstream::exchange::{BodyChunk, ClientExchange as _};

    /// By default h2 closes a connection with about a hundred buffered tiny frames, since each costs hundreds of bytes.
    #[tokio::test(start_paused = true)]
    async fn unread_single_byte_frames_are_coalesced() {
        const ROUNDS: usize = 100;
        const BYTES: usize = 50;
        let (mut client, server_io) = duplex(1 << 16);
        let post = frame(HEADERS, END_HEADERS, 1, &request("POST", &[]));
        client.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &post].concat()).await.unwrap();
        let mut connection = h2::server::handshake(server_io).await.unwrap();
        let (request, respond) = connection.accept().await.unwrap().unwrap();
        let exchange = Arc::new(Http2::new(request.into_body(), respond));
        let mut unread = UnreadBodies::new();
        unread.add(&exchange);
        for _ in 0..ROUNDS {
            client.write_all(&frame(DATA, 0, 1, b"x").repeat(BYTES)).await.unwrap();
            let accepted = poll_fn(|cx| Poll::Ready(connection.poll_accept(cx))).await;
            assert!(accepted.is_pending(), "connection closed");
            unread.coalesce();
            advance(INTERVAL).await;
        }
        let chunk = poll_fn(|cx| exchange.poll_read(cx)).await.unwrap();
        assert!(matches!(chunk, BodyChunk::Data(data) if data == vec![b'x'; ROUNDS * BYTES]));
    }
}
