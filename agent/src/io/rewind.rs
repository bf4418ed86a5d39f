//! A stream that replays a response from its start: the bytes hyper has already read, then the rest of the connection.

use std::io::{Cursor, Result};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use piko_tunnel::io::BoxIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, Chain, ReadBuf};

/// Stands in for the connection while hyper parses the response again. Discards writes, because the service already has
/// the request.
pub(crate) struct Rewind {
    response: Chain<Cursor<Bytes>, BoxIo>,
    /// Reads wait for this, because hyper treats a response without a request as an error.
    request_written: bool,
    reader: Option<Waker>,
}

impl Rewind {
    /// `read` is the part of the response that was already read.
    pub(crate) fn new(read: Bytes, rest: BoxIo) -> Rewind {
        Rewind { response: Cursor::new(read).chain(rest), request_written: false, reader: None }
    }
}

impl AsyncRead for Rewind {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        if !self.request_written {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.response).poll_read(cx, out)
    }
}

impl AsyncWrite for Rewind {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        self.request_written = true;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
}
