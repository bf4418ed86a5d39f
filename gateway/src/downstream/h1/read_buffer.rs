//! Read buffering for a client connection.
//!
//! An idle connection holds no buffer: the first read goes to the stack, and only the received bytes are copied.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use piko_net::Conn;
use piko_tunnel::flow::read_size::ReadSize;
use tokio::io::{AsyncRead as _, ReadBuf};

/// The size of the stack buffer, in bytes. It fits a browser's head with many cookies, or a head and a small form.
pub(crate) const STACK_BUFFER: usize = 16 << 10;

/// A client connection and its read buffer.
pub(crate) struct BufferedConn {
    pub(crate) conn: Conn,
    /// The bytes that have been read but not yet consumed.
    pub(crate) read: BytesMut,
    size: ReadSize,
}

impl BufferedConn {
    pub(crate) fn new(conn: Conn) -> BufferedConn {
        BufferedConn { conn, read: BytesMut::new(), size: ReadSize::default() }
    }

    /// Reads into the buffer. `wanted` is a size hint. Returns 0 at EOF.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>, wanted: u64) -> Poll<io::Result<usize>> {
        let mut conn = Pin::new(&mut self.conn);
        if self.read.is_empty() && wanted <= STACK_BUFFER as u64 {
            let mut buffer = [MaybeUninit::uninit(); STACK_BUFFER];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            let had_peeked = !conn.ahead().is_empty();
            ready!(conn.as_mut().poll_read(cx, &mut buffer))?;
            // The first read only returned the bytes peeked for protocol detection. The rest of the head is probably
            // ready.
            if had_peeked && let Poll::Ready(Err(error)) = conn.poll_read(cx, &mut buffer) {
                return Poll::Ready(Err(error));
            }
            self.read = BytesMut::from(buffer.filled());
            return Poll::Ready(Ok(buffer.filled().len()));
        }
        self.size.poll_read(&mut self.conn, cx, &mut self.read)
    }
}
