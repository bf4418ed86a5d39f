//! `AsyncRead` and `AsyncWrite` for [`Conn`], with its timeouts applied.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::deadline::poll_until;
use super::{Conn, Linger};

impl Conn {
    /// Moves the bytes that protocol detection has read into `buf`. They were counted when they were first read.
    fn replay_read_ahead(&mut self, buf: &mut ReadBuf<'_>) {
        let before = buf.filled().len();
        let n = self.ahead().len().min(buf.remaining());
        buf.put_slice(&self.ahead()[..n]);
        self.ahead.read += n as u8;
        if let Some(http2) = &mut self.http2 {
            // These bytes are only the preface, which cannot be a flood.
            let _ = http2.read(&buf.filled()[before..]);
        }
    }
}

impl AsyncRead for Conn {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.read_ended {
            return Poll::Ready(Ok(()));
        }
        if this.ahead.read < this.ahead.len {
            this.replay_read_ahead(buf);
            return Poll::Ready(Ok(()));
        }

        let before = buf.filled().len();
        match Pin::new(&mut this.io).poll_read(cx, buf) {
            Poll::Ready(Ok(())) if buf.filled().len() == before => {
                // A read into a full buffer also returns no bytes, but is not EOF.
                this.client_closed = buf.remaining() > 0;
                match this.write_error {
                    // The kernel reports a reset only once. If a write consumed it, this read must not look like a
                    // clean EOF. A broken pipe is no such reset, since it follows a clean close.
                    Some(reset) if this.client_closed && reset != io::ErrorKind::BrokenPipe => {
                        Poll::Ready(Err(reset.into()))
                    }
                    _ => Poll::Ready(Ok(())),
                }
            }
            Poll::Ready(Ok(())) => {
                this.on_read(&buf.filled()[before..], cx);
                if this.read_ended {
                    // Drop the flood's bytes so that upper layers spend no work on them.
                    buf.set_filled(before);
                }
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(e)) => {
                this.client_closed = true;
                Poll::Ready(Err(e))
            }
            Poll::Pending => {
                let Some((until, reason)) = this.read_deadline() else { return Poll::Pending };
                ready!(poll_until(&mut this.read_timer, until, cx));
                // The reader sees a timeout as EOF.
                this.end(reason, cx);
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for Conn {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.discard_writes {
            return Poll::Ready(Ok(buf.len()));
        }
        match Pin::new(&mut this.io).poll_write(cx, buf) {
            Poll::Ready(Ok(sent)) => {
                this.on_write(sent, std::iter::once(buf), cx);
                Poll::Ready(Ok(sent))
            }
            Poll::Ready(Err(e)) => Poll::Ready(Err(this.record_write_error(e))),
            Poll::Pending => this.poll_stall(cx).map(Err),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.discard_writes {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }
        match Pin::new(&mut this.io).poll_write_vectored(cx, bufs) {
            Poll::Ready(Ok(sent)) => {
                this.on_write(sent, bufs.iter().map(|buf| &**buf), cx);
                Poll::Ready(Ok(sent))
            }
            Poll::Ready(Err(e)) => Poll::Ready(Err(this.record_write_error(e))),
            Poll::Pending => this.poll_stall(cx).map(Err),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match Pin::new(&mut this.io).poll_flush(cx) {
            Poll::Ready(done) => Poll::Ready(done),
            Poll::Pending => this.poll_stall(cx).map(Err),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match this.poll_linger(cx) {
            Poll::Ready(done) => Poll::Ready(done),
            // The shutdown is blocked on unsent data. The lingering phase has its own timeout.
            Poll::Pending if matches!(this.linger, Linger::Open | Linger::Sending) => {
                this.poll_stall(cx).map(Err)
            }
            Poll::Pending => Poll::Pending,
        }
    }
}
