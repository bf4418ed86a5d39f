//! The byte stream below a session: TCP, TLS, or WebSocket messages.
//!
//! h2 runs on the `BufferedIo` of `write_buffer.rs`, which is built from `batch.rs`, `read_ahead.rs` and
//! `poll_budget.rs`. Below that, `MeteredIo` counts the bytes. `coalesce.rs` decides when a session polls this stack.
//! `websocket.rs` and `fragments.rs` turn a WebSocket into a byte stream.

mod batch;
pub(crate) mod coalesce;
mod fragments;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod poll_budget;
mod read_ahead;
pub mod websocket;
pub mod write_buffer;

use std::any::Any;
use std::io::{Cursor, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use piko_net::tls::Batched;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

use crate::flow::windows::Windows;
use crate::liveness::load::Load;

/// Any byte stream a session can run on.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send + Any {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Any> Io for T {}

/// A type-erased byte stream.
pub type BoxIo = Box<dyn Io>;

/// Returns the TCP socket below a stream and its TLS, if there is one.
pub fn socket(io: &dyn Io) -> Option<&TcpStream> {
    let any: &dyn Any = io;
    if let Some(tls) = any.downcast_ref::<Batched<client::TlsStream<BoxIo>>>() {
        return socket(&**tls.get_ref().0);
    }
    let client = || any.downcast_ref::<Batched<client::TlsStream<TcpStream>>>().map(|tls| tls.get_ref().0);
    let server = || any.downcast_ref::<Batched<server::TlsStream<TcpStream>>>().map(|tls| tls.get_ref().0);
    any.downcast_ref().or_else(client).or_else(server)
}

/// Returns a stream that replays the already consumed bytes `read` before reading from `io`.
pub fn rewind(read: Bytes, io: BoxIo) -> BoxIo {
    if read.is_empty() {
        return io;
    }
    let (rest, write) = tokio::io::split(io);
    Box::new(tokio::io::join(Cursor::new(read).chain(rest), write))
}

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
