//! An in-memory connection between the agent and the embedding program.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};

use crate::config::Protocol;
use crate::local::IN_PROCESS_BUFFER;

/// A connection from a [`StreamListener`](crate::StreamListener).
///
/// For a TCP listener it carries one client's bytes. Shutting down the write side half-closes it, and a read fails
/// with [`ConnectionReset`](io::ErrorKind::ConnectionReset) if the client aborted or the tunnel failed.
///
/// For an HTTP listener it carries HTTP/1.1, with keep-alive and upgrades. All its requests are from one client address.
#[derive(Debug)]
pub struct Connection {
    io: DuplexStream,
    peer_addr: Option<SocketAddr>,
    /// Whether the end of the data to read is an EOF rather than a reset.
    read_finished: Arc<AtomicBool>,
    /// The other end's `read_finished`, which a shutdown of this end sets.
    write_finished: Arc<AtomicBool>,
}

impl Connection {
    /// Returns both ends of a new connection: first the agent's, then the program's.
    pub(super) fn pair(protocol: Protocol, client: Option<SocketAddr>) -> (Connection, Connection) {
        let (near, far) = duplex(IN_PROCESS_BUFFER);
        // As with sockets, the program closes its end by dropping it, and so does the pool of an HTTP listener.
        let from_program = Arc::new(AtomicBool::new(true));
        let from_client = Arc::new(AtomicBool::new(protocol == Protocol::Http));
        let end = |io, read: &Arc<AtomicBool>, write: &Arc<AtomicBool>| Connection {
            io,
            peer_addr: client,
            read_finished: read.clone(),
            write_finished: write.clone(),
        };
        (end(near, &from_program, &from_client), end(far, &from_client, &from_program))
    }

    /// Returns the client's address, if the node reported it. The port is 0 if it is unknown, as it is for HTTP.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.peer_addr
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = out.remaining();
        ready!(Pin::new(&mut self.io).poll_read(cx, out))?;
        let is_at_end = room > 0 && out.remaining() == room;
        if is_at_end && !self.read_finished.load(SeqCst) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write_finished.store(true, SeqCst);
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
