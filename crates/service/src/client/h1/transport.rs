//! The byte stream to an HTTP/1 service, with its read buffer.
//!
//! - A connection that waits holds no buffer. Small reads go to the stack, and only the received bytes are copied.
//! - A partial response is acknowledged immediately. If a service writes head and body separately, Nagle's algorithm
//!   (RFC 896) holds the body until the head is acknowledged, and delayed ACK (RFC 1122, section 4.2.3.2) would add
//!   40 ms to every response.
//! - A write error does not discard a response that has already arrived; see [`DeferredWriteError`].

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes, BytesMut};
use piko_net::loopback;
use piko_tunnel::io::{BoxIo, rewind};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio_util::io::poll_read_buf;

use crate::io::abort::{AbortOnDrop, tcp};
use crate::io::deferred_write_error::DeferredWriteError;
use crate::limits::MAX_BUFFER;

/// The size of the stack buffer in bytes, which holds one TLS record.
const STACK_BUFFER: usize = 16 << 10;
/// Reads of at least this size are full segments, which do not make the sender wait for an ACK.
const FULL_SEGMENT: usize = 1400;
/// A read of at least this size indicates a download; see [`loopback::cap_receive_buffer`].
const LARGE_READ: usize = 32 << 10;

pub(super) struct Transport {
    io: DeferredWriteError<BoxIo>,
    /// The bytes that have been read but not yet consumed.
    pub(super) read: BytesMut,
    /// The size of the next read. It follows the previous one, because a chunk pins the buffer that it was read into.
    /// It carries over to the next response, so that a series of large ones each arrive with their head in one read.
    read_size: usize,
    /// A small segment arrived, and nothing has acknowledged it since.
    pub(super) ack_pending: bool,
    /// The receive buffer has been capped, or needs no cap.
    buffer_capped: bool,
    /// The stream takes no more data, although it has no error to defer.
    write_closed: bool,
}

impl Transport {
    pub(super) fn new(io: BoxIo) -> Transport {
        let io = DeferredWriteError::new(io);
        let read = BytesMut::new();
        Transport { io, read, read_size: 0, ack_pending: false, buffer_capped: false, write_closed: false }
    }

    /// Reads more of a response, at most `limit` bytes if the read is large. Returns 0 at EOF.
    pub(super) fn poll_fill(&mut self, cx: &mut Context<'_>, limit: u64) -> Poll<io::Result<usize>> {
        let polled = self.poll_read(cx, limit);
        if polled.is_pending() && self.ack_pending {
            self.ack_pending = false;
            #[cfg(target_os = "linux")]
            if let Some(tcp) = tcp(&**self.io.get_ref()) {
                // On failure, the rest arrives 40 ms later.
                let _ = tcp.set_quickack(true);
            }
        }
        polled
    }

    /// Polls for any data or a close from the service, while no response is expected.
    pub(super) fn poll_unexpected(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.read.is_empty() { self.poll_read(cx, 0).map(drop) } else { Poll::Ready(()) }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, limit: u64) -> Poll<io::Result<usize>> {
        let size = self.read_size.min(usize::try_from(limit).unwrap_or(usize::MAX)).max(STACK_BUFFER);
        let polled = if size == STACK_BUFFER {
            let mut buffer = [MaybeUninit::uninit(); STACK_BUFFER];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            let polled = Pin::new(&mut self.io).poll_read(cx, &mut buffer);
            if let Poll::Ready(Ok(())) = polled {
                self.read.extend_from_slice(buffer.filled());
            }
            polled.map_ok(|()| buffer.filled().len())
        } else {
            self.read.reserve(size);
            poll_read_buf(Pin::new(&mut self.io), cx, &mut (&mut self.read).limit(size))
        };
        if self.read.is_empty() {
            self.read = BytesMut::new();
        }

        let bytes = ready!(polled)?;
        // If the buffer was filled, more is probably waiting.
        self.read_size = if bytes == size { MAX_BUFFER } else { MAX_BUFFER.min(2 * bytes) };
        self.ack_pending = bytes < FULL_SEGMENT;
        if bytes >= LARGE_READ && !self.buffer_capped {
            self.buffer_capped = tcp(&**self.io.get_ref()).is_none_or(loopback::cap_receive_buffer);
        }
        Poll::Ready(Ok(bytes))
    }

    /// Writes some of `data`, which must not be empty. After an error, it discards everything as if it were written.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, data: &[IoSlice<'_>]) -> Poll<usize> {
        self.ack_pending = false;
        let io = Pin::new(&mut self.io);
        let written = match data {
            _ if self.write_closed => Ok(0),
            [one] => ready!(io.poll_write(cx, one)),
            _ => ready!(io.poll_write_vectored(cx, data)),
        };
        if let Ok(bytes @ 1..) = written {
            return Poll::Ready(bytes);
        }
        self.write_closed = true;
        Poll::Ready(data.iter().map(|slice| slice.len()).sum())
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let flushed = ready!(Pin::new(&mut self.io).poll_flush(cx));
        self.write_closed |= flushed.is_err();
        Poll::Ready(())
    }

    /// Ends an exchange and frees the buffer. Returns false if a write failed, or if bytes followed the response.
    pub(super) fn reset(&mut self) -> bool {
        let unread = std::mem::take(&mut self.read);
        unread.is_empty() && !self.write_closed && !self.io.write_failed()
    }

    /// Returns the stream after a 101, including any data that the service sent right after it.
    pub(super) fn into_upgraded(self) -> BoxIo {
        // The copy frees the read buffer, which the stream would otherwise keep for its lifetime.
        rewind(Bytes::copy_from_slice(&self.read), Box::new(AbortOnDrop::new(self.io.into_inner())))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    async fn fill(near: &mut Transport) -> io::Result<usize> {
        poll_fn(|cx| near.poll_fill(cx, u64::MAX)).await
    }

    async fn write(near: &mut Transport, data: &[u8]) {
        assert_eq!(poll_fn(|cx| near.poll_write(cx, &[IoSlice::new(data)])).await, data.len());
    }

    /// Without the cap, Linux grows the buffer to 10 MiB.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn download_from_a_local_service_caps_the_receive_buffer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        // This simulates autotuning, whose timing is up to the kernel.
        socket.set_recv_buffer_size(200 << 10).unwrap();
        let mut near =
            Transport::new(Box::new(socket.connect(listener.local_addr().unwrap()).await.unwrap()));
        let (mut service, _) = listener.accept().await.unwrap();
        service.write_all(b"a head").await.unwrap();
        fill(&mut near).await.unwrap();
        assert!(!near.buffer_capped, "small responses cost no system call");
        let body = vec![0; 1 << 20];
        let reading = async {
            while near.read.len() < 6 + body.len() {
                fill(&mut near).await.unwrap();
            }
        };
        tokio::join!(service.write_all(&body), reading).0.unwrap();
        assert!(near.buffer_capped);
    }

    #[tokio::test]
    async fn only_a_partial_response_triggers_a_quick_ack() {
        let (near, mut service) = duplex(1 << 16);
        let mut near = Transport::new(Box::new(near));
        let cx = &mut Context::from_waker(Waker::noop());
        service.write_all(b"a head").await.unwrap();
        fill(&mut near).await.unwrap();
        near.read.clear();
        assert!(near.poll_unexpected(cx).is_pending() && near.ack_pending, "the response is complete");
        assert!(near.poll_fill(cx, u64::MAX).is_pending() && !near.ack_pending);

        service.write_all(b"a body").await.unwrap();
        fill(&mut near).await.unwrap();
        write(&mut near, b"the next request").await;
        assert!(!near.ack_pending, "the write carried the ACK");

        service.write_all(&[0; FULL_SEGMENT]).await.unwrap();
        fill(&mut near).await.unwrap();
        assert!(!near.ack_pending, "a full segment needs no quick ACK");
    }

    #[tokio::test]
    async fn reads_are_large_in_bulk_and_a_waiting_connection_holds_no_buffer() {
        let (near, mut service) = duplex(1 << 20);
        let mut near = Transport::new(Box::new(near));
        service.write_all(&vec![0; STACK_BUFFER + MAX_BUFFER + 1]).await.unwrap();
        for expected in [STACK_BUFFER, MAX_BUFFER, 1] {
            assert_eq!(fill(&mut near).await.unwrap(), expected);
            near.read.clear();
        }
        assert!(near.poll_fill(&mut Context::from_waker(Waker::noop()), u64::MAX).is_pending());
        assert_eq!(near.read.capacity(), 0);
    }
}
