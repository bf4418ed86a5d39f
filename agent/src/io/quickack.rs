//! A stream that acknowledges partial responses immediately. If a service writes head and body separately, Nagle's
//! algorithm (RFC 896) holds the body until the head is acknowledged, and delayed ACK (RFC 1122, section 4.2.3.2) would
//! add 40 ms to every response.
//!
//! Since it sees every read, it also detects the start of a download; see [`loopback::cap_receive_buffer`].

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use piko_net::loopback;
use piko_tunnel::io::BoxIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::abort::tcp;

/// Reads of at least this size are full segments, which do not make the sender wait for an ACK.
const SMALL: usize = 1400;
/// A read of at least this size indicates a download.
const LARGE: usize = 32 << 10;

/// Sets `TCP_QUICKACK` when a reader is waiting for the rest of a response.
pub(crate) struct QuickAck {
    io: BoxIo,
    ack: AckState,
    /// The receive buffer has been capped, or needs no cap.
    buffer_capped: bool,
}

/// State shared between the stream and the request that waits on it.
#[derive(Clone, Default)]
pub(crate) struct AckState(Arc<State>);

#[derive(Default)]
struct State {
    /// A small segment arrived, and no write has acknowledged it since.
    is_pending: AtomicBool,
    /// The request is waiting for more of the response.
    waiting: AtomicBool,
}

impl AckState {
    /// Whether a delayed ACK may be holding back the rest of the response.
    pub(crate) fn is_pending(&self) -> bool {
        self.0.is_pending.load(Relaxed)
    }

    /// Sets whether a pending read is waiting for more of a response.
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
                    // On failure, the rest arrives 40 ms later.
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

    /// Polls for a read once, and expects no data.
    async fn read_nothing(near: &mut QuickAck) {
        let mut byte = [0];
        let polled =
            poll_fn(|cx| Poll::Ready(Pin::new(&mut *near).poll_read(cx, &mut ReadBuf::new(&mut byte))));
        assert!(polled.await.is_pending());
    }

    /// Without the cap, Linux grows the buffer to 10 MiB.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn download_from_a_local_service_caps_the_receive_buffer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        // Simulates autotuning, whose timing is up to the kernel.
        socket.set_recv_buffer_size(200 << 10).unwrap();
        let mut near = QuickAck::new(Box::new(socket.connect(listener.local_addr().unwrap()).await.unwrap()));
        let (mut service, _) = listener.accept().await.unwrap();
        let mut buf = vec![0; 1 << 20];
        service.write_all(b"a head").await.unwrap();
        near.read_exact(&mut buf[..6]).await.unwrap();
        assert!(!near.buffer_capped, "small responses cost no system call");
        let body = buf.clone();
        tokio::try_join!(service.write_all(&body), near.read_exact(&mut buf)).unwrap();
        assert!(near.buffer_capped);
    }

    #[tokio::test]
    async fn only_a_partial_response_triggers_a_quick_ack() {
        let (near, mut service) = duplex(1 << 16);
        let mut near = QuickAck::new(Box::new(near));
        let ack = near.ack();
        service.write_all(b"a head").await.unwrap();
        near.read_exact(&mut [0; 6]).await.unwrap();
        read_nothing(&mut near).await;
        assert!(ack.is_pending(), "no reader is waiting: the response may be complete");
        ack.set_waiting(true);
        read_nothing(&mut near).await;
        assert!(!ack.is_pending());

        service.write_all(b"a body").await.unwrap();
        near.read_exact(&mut [0; 6]).await.unwrap();
        near.write_all(b"the next request").await.unwrap();
        assert!(!ack.is_pending(), "the write carried the ACK");

        service.write_all(&[0; SMALL]).await.unwrap();
        near.read_exact(&mut [0; SMALL]).await.unwrap();
        assert!(!ack.is_pending(), "a full segment needs no quick ACK");
    }
}
