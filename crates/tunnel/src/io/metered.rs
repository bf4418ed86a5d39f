//! The layer that reports a connection's traffic to flow control and to the liveness checks.

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Io;
use crate::flow::windows::Windows;
use crate::liveness::load::Load;

/// A byte stream that counts its bytes and reports write backpressure.
pub(crate) struct MeteredIo<I> {
    pub(crate) io: I,
    pub(crate) windows: Arc<Windows>,
    pub(crate) load: Arc<Load>,
}

impl<I> MeteredIo<I> {
    /// Records the result of a write, and passes it on.
    fn wrote(&self, polled: Poll<Result<usize>>) -> Poll<Result<usize>> {
        match &polled {
            Poll::Ready(Ok(bytes)) => {
                self.load.set_full(false);
                self.windows.count_sent(*bytes);
            }
            Poll::Ready(Err(_)) => {}
            Poll::Pending => self.load.set_full(true),
        }
        polled
    }
}

impl<I: Io> AsyncRead for MeteredIo<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let before = out.filled().len();
        let polled = Pin::new(&mut self.io).poll_read(cx, out);
        self.windows.count_received(out.filled().len() - before);
        polled
    }
}

impl<I: Io> AsyncWrite for MeteredIo<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(cx, data);
        self.wrote(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, data);
        self.wrote(polled)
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
