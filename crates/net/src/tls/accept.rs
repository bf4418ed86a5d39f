//! The start of an accepted connection: waiting for the first byte, and the TLS handshake with its timeout.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use super::{Batched, ServerAcceptor};

/// Time limit for a TLS handshake, which needs only two round trips and a signature.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// First byte of a TLS connection: a handshake record (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// A TCP stream, with or without TLS.
#[derive(Debug)]
pub enum Io {
    /// A plaintext stream.
    Plain(TcpStream),
    /// A TLS stream. It is boxed, or its kilobyte of state would be part of every future that holds a connection, even
    /// a plaintext one.
    Tls(Box<Batched<TlsStream<TcpStream>>>),
}

/// Peeks at the first byte, waiting for it up to `within`.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`] on timeout, [`io::ErrorKind::UnexpectedEof`] if the client closed the connection.
pub async fn first_byte(stream: &TcpStream, within: Duration) -> io::Result<u8> {
    let mut first = [0];
    match timeout(within, stream.peek(&mut first)).await {
        Ok(Ok(0)) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(Ok(_)) => Ok(first[0]),
        Ok(Err(e)) => Err(e),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the first byte")),
    }
}

/// Performs the TLS handshake within `limit`, if there is an acceptor.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`] on timeout, or the handshake error. A plaintext client gets a 400 response first.
pub async fn accept(acceptor: Option<&ServerAcceptor>, stream: TcpStream, limit: Duration) -> io::Result<Io> {
    let Some(acceptor) = acceptor else { return Ok(Io::Plain(stream)) };
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out");
    // The handshake's future is boxed because it is larger than the state of an established connection.
    timeout(limit, Box::pin(handshake(acceptor, stream))).await.map_err(|_| timed_out())?
}

async fn handshake(acceptor: &ServerAcceptor, mut stream: TcpStream) -> io::Result<Io> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE {
        // Go's net/http sends the same response, for users who type http:// instead of https://.
        let response = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
                     Client sent an HTTP request to an HTTPS server.\n";
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        return Err(io::Error::new(io::ErrorKind::InvalidData, "no TLS"));
    }
    Ok(Io::Tls(Box::new(Batched::new(acceptor.accept(stream).await?))))
}

impl Io {
    /// The underlying socket.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Io::Plain(stream) => stream,
            Io::Tls(stream) => stream.get_ref().0,
        }
    }
}

/// Evaluates `$poll` with `$io` bound to the pinned stream, whichever variant of [`Io`] holds it.
macro_rules! each {
    ($self:ident, $io:ident => $poll:expr) => {
        match $self.get_mut() {
            Io::Plain($io) => {
                let $io = Pin::new($io);
                $poll
            }
            Io::Tls($io) => {
                let $io = Pin::new(&mut **$io);
                $poll
            }
        }
    };
}

impl AsyncRead for Io {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        each!(self, io => io.poll_read(cx, buf))
    }
}

impl AsyncWrite for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        each!(self, io => io.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each!(self, io => io.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, io => io.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, io => io.poll_shutdown(cx))
    }
}
