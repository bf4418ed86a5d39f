//! A stream that resets its connection when dropped. For raw bytes, FIN versus RST is the only sign of truncation.

use std::any::Any;
use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};

use piko_net::socket::set_reset_on_close;
use piko_tunnel::io::{BoxIo, Io};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::tls::ServiceTls;

/// A stream that resets its connection if it is dropped before its write side is shut down, like a tunnel stream; see
/// [`set_reset_on_close`]. A Unix socket has no reset and closes normally.
pub struct AbortOnDrop(BoxIo);

impl AbortOnDrop {
    /// Makes a stream reset its connection on drop, until it is shut down.
    pub fn new(io: BoxIo) -> AbortOnDrop {
        if let Some(tcp) = tcp(&*io) {
            set_reset_on_close(tcp, true);
        }
        AbortOnDrop(io)
    }
}

/// Returns the TCP socket underneath a stream, if there is one.
pub(crate) fn tcp(io: &dyn Io) -> Option<&TcpStream> {
    let any: &dyn Any = io;
    if let Some(ServiceTls(tls)) = any.downcast_ref() {
        return Some(tls.get_ref().0);
    }
    piko_tunnel::io::socket(io)
}

impl AsyncRead for AbortOnDrop {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, out)
    }
}

impl AsyncWrite for AbortOnDrop {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if let Some(tcp) = tcp(&*self.0) {
            set_reset_on_close(tcp, false);
        }
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
