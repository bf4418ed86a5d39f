//! The trait for any byte stream that a session can run on, and operations on a stream whose type is erased.

use std::any::Any;
use std::io::Cursor;

use bytes::Bytes;
use piko_net::tls::Batched;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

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
