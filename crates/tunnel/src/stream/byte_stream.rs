//! One h2 stream as a byte stream.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::{Reason, SendStream};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::receive::{ReceiveError, Receiver};
use super::send::{ChunkPosition, SendError, Sender};
use crate::shutdown::activity;

/// An h2 stream read and written as bytes. It supports half-close: shutting down the write side sends END_STREAM, and
/// reading continues. Dropping it before that resets the stream.
pub struct TunnelStream {
    /// The sending half, which the futures returned by [`TunnelStream::reset`] share.
    send: Arc<Mutex<Sender>>,
    recv: Receiver,
    unread: Bytes,
    finished: bool,
}

impl TunnelStream {
    /// Joins the halves of a stream. `unread` holds bytes already taken from `recv`, which are replayed first.
    pub fn new(send: SendStream<Bytes>, recv: Receiver, unread: Bytes) -> Self {
        recv.extend_timeout();
        activity::mark_long_lived();
        let send = Arc::new(Mutex::new(Sender::new(send, recv.windows().clone())));
        TunnelStream { send, recv, unread, finished: false }
    }

    /// Waits until the peer resets the stream or the tunnel fails. Reads report that only until the peer has closed its
    /// side, and writes only when there is data to send. Await it in the writing task.
    pub fn reset(&self) -> impl Future<Output = ()> + use<> {
        let send = self.send.clone();
        poll_fn(move |cx| send.lock().poll_reset(cx))
    }
}

impl Drop for TunnelStream {
    fn drop(&mut self) {
        if !self.finished {
            self.send.lock().reset(Reason::CANCEL);
        }
    }
}

impl AsyncRead for TunnelStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.recv.poll_data(cx)) {
                Some(Ok(data)) => self.unread = data,
                Some(Err(ReceiveError::Stream(e))) => return Poll::Ready(Err(to_io(e))),
                Some(Err(e @ ReceiveError::Stalled)) => {
                    self.send.lock().reset(e.reset_reason());
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, e)));
                }
                None => return Poll::Ready(Ok(())),
            }
        }
        let n = self.unread.len().min(out.remaining());
        out.put_slice(&self.unread[..n]);
        self.unread.advance(n);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TunnelStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        if data.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let mut send = self.send.lock();
        let granted = ready!(send.poll_window(cx, data.len()))?;
        send.queue(Bytes::copy_from_slice(&data[..granted]), ChunkPosition::NotLast)?;
        Poll::Ready(Ok(granted))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The tunnel's driver writes queued data on its next poll, so there is nothing to wait for.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.finished {
            // The flag is set even if `finish` fails, because the stream has then ended and needs no reset.
            self.finished = true;
            self.send.lock().finish()?;
        }
        Poll::Ready(Ok(()))
    }
}

impl From<SendError> for io::Error {
    fn from(error: SendError) -> io::Error {
        match error {
            SendError::Ended(error) => to_io(error),
            SendError::Closed => io::ErrorKind::BrokenPipe.into(),
        }
    }
}

fn to_io(error: h2::Error) -> io::Error {
    if error.is_io() {
        return error.into_io().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into());
    }
    match error.reason() {
        // The peer closed the stream; the tunnel itself is healthy.
        Some(Reason::CANCEL | Reason::NO_ERROR | Reason::STREAM_CLOSED) => {
            io::Error::new(io::ErrorKind::ConnectionReset, error)
        }
        _ => io::Error::other(error),
    }
}
