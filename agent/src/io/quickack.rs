//! A connection that acknowledges an answer's parts as they come. A service may write head and body apart. Then its system keeps
//! the second part back until the first is acknowledged (RFC 896), and ours waits 40 ms with that, in case it has something
//! to send (RFC 1122, section 4.2.3.2): every answer would take as long.
//!
//! It sees each read, so it also notices when a download begins: see [`loopback::cap_receive_buffer`].

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use piko_net::loopback;
use piko_tunnel::io::BoxIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::abort::tcp;

/// A larger piece is not the last small one of a write: its system goes on by itself.
const SMALL: usize = 1400;
/// A read of so many bytes is part of a download.
const LARGE: usize = 32 << 10;

/// Such a connection.
pub(crate) struct QuickAck {
    io: BoxIo,
    ack: AckState,
    /// Its receive buffer is capped, or is not to be capped.
    buffer_capped: bool,
}

/// What whoever waits for an answer, and its connection, know of each other.
#[derive(Clone, Default)]
pub(crate) struct AckState(Arc<State>);

#[derive(Default)]
struct State {
    /// A small piece came, and nothing was sent since, which would have acknowledged it.
    is_pending: AtomicBool,
    /// More of the answer is waited for. Else there is nothing to hurry for.
    waiting: AtomicBool,
}

impl AckState {
    /// Would the next part of an answer be kept back?
    pub(crate) fn is_pending(&self) -> bool {
        self.0.is_pending.load(Relaxed)
    }

    /// From now on, is a read that finds nothing one for more of an answer?
    pub(crate) fn set_waiting(&self, waiting: bool) {
        self.0.waiting.store(waiting, Relaxed);
    }
}

impl QuickAck {
    pub(crate) fn new(io: BoxIo) -> QuickAck {
        QuickAck { io, ack: AckState::default(), buffer_capped: false }
    }

    pub(crate) fn ack(&self) -> AckState {
        self.ack.clone()
    }

    fn set_pending(&self, is_pending: bool) {
        self.ack.0.is_pending.store(is_pending, Relaxed);
    }

    pub(crate) fn into_inner(self) -> BoxIo {
        self.io
    }
}

impl AsyncRead for QuickAck {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let before = out.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, out);
        match read {
            Poll::Ready(_) => {
                let bytes = out.filled().len() - before;
                self.set_pending(bytes < SMALL);
                if bytes >= LARGE && !self.buffer_capped {
                    self.buffer_capped = tcp(&*self.io).is_none_or(loopback::cap_receive_buffer);
                }
            }
            Poll::Pending if self.ack.is_pending() && self.ack.0.waiting.load(Relaxed) => {
                self.set_pending(false);
                #[cfg(target_os = "linux")]
                if let Some(tcp) = tcp(&*self.io) {
                    // Without it, the rest comes 40 ms later.
                    let _ = tcp.set_quickack(true);
                }
            }
            Poll::Pending => {}
        }
        read
    }
}

impl AsyncWrite for QuickAck {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        self.set_pending(false);
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.set_pending(false);
        Pin::new(&mut self.io).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// Polls it once, with nothing there.
    async fn read_nothing(near: &mut QuickAck) {
        let mut byte = [0];
        let polled =
            poll_fn(|cx| Poll::Ready(Pin::new(&mut *near).poll_read(cx, &mut ReadBuf::new(&mut byte))));
        assert!(polled.await.is_pending());
    }

    /// Linux let it grow to 10 MiB.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_download_from_a_local_service_settles_the_receive_buffer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        // As if it had grown: when it does is up to the system.
        socket.set_recv_buffer_size(200 << 10).unwrap();
        let mut near = QuickAck::new(Box::new(socket.connect(listener.local_addr().unwrap()).await.unwrap()));
        let (mut service, _) = listener.accept().await.unwrap();
        let mut buf = vec![0; 1 << 20];
        service.write_all(b"a head").await.unwrap();
        near.read_exact(&mut buf[..6]).await.unwrap();
        assert!(!near.buffer_capped, "small answers cost no system call");
        let body = buf.clone();
        tokio::try_join!(service.write_all(&body), near.read_exact(&mut buf)).unwrap();
        assert!(near.buffer_capped);
    }

    #[tokio::test]
    async fn only_the_first_part_of_an_answer_is_acknowledged_in_haste() {
        let (near, mut service) = duplex(1 << 16);
        let mut near = QuickAck::new(Box::new(near));
        let ack = near.ack();
        service.write_all(b"a head").await.unwrap();
        near.read_exact(&mut [0; 6]).await.unwrap();
        read_nothing(&mut near).await;
        assert!(ack.is_pending(), "nobody waits: it may have been a whole answer");
        ack.set_waiting(true);
        read_nothing(&mut near).await;
        assert!(!ack.is_pending());

        service.write_all(b"a body").await.unwrap();
        near.read_exact(&mut [0; 6]).await.unwrap();
        near.write_all(b"the next request").await.unwrap();
        assert!(!ack.is_pending(), "that acknowledged it");

        service.write_all(&[0; SMALL]).await.unwrap();
        near.read_exact(&mut [0; SMALL]).await.unwrap();
        assert!(!ack.is_pending(), "its system sends the rest by itself");
    }
}
