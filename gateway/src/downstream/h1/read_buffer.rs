//! A connection and what was read of it ahead of its use.
//!
//! Nothing is held while nothing comes: the first read goes to the stack, and only what it brought is kept.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use piko_net::Conn;
use piko_tunnel::flow::read_size::ReadSize;
use tokio::io::{AsyncRead as _, ReadBuf};

/// Room on the stack: for heads of browsers with many cookies, and for a form of some kilobytes behind its head.
pub(crate) const STACK_BUFFER: usize = 16 << 10;

/// A client's connection and its read buffer.
pub(crate) struct BufferedConn {
    pub(crate) conn: Conn,
    /// Read and not used yet.
    pub(crate) read: BytesMut,
    size: ReadSize,
}

impl BufferedConn {
    pub(crate) fn new(conn: Conn) -> BufferedConn {
        BufferedConn { conn, read: BytesMut::new(), size: ReadSize::default() }
    }

    /// Reads what has come, which is some `wanted` bytes as far as known. 0: the client sends no more.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>, wanted: u64) -> Poll<io::Result<usize>> {
        let mut conn = Pin::new(&mut self.conn);
        if self.read.is_empty() && wanted <= STACK_BUFFER as u64 {
            let mut buffer = [MaybeUninit::uninit(); STACK_BUFFER];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            let more = !conn.ahead().is_empty();
            ready!(conn.as_mut().poll_read(cx, &mut buffer))?;
            // What showed the version of HTTP is the beginning of a head that is most likely here whole.
            if more && let Poll::Ready(Err(error)) = conn.poll_read(cx, &mut buffer) {
                return Poll::Ready(Err(error));
            }
            self.read = BytesMut::from(buffer.filled());
            return Poll::Ready(Ok(buffer.filled().len()));
        }
        self.size.poll_read(&mut self.conn, cx, &mut self.read)
    }
}
