//! A stream that defers write errors until everything has been read. A service may respond to an upload early and
//! close; writes then fail while its response is still unread. The error is reported by the read that reaches the end.

use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that discards writes after a write error, until reading reaches the end.
pub(crate) struct DeferredWriteError<I> {
    io: I,
    write_failed: bool,
    /// The deferred error.
    failed: Option<Error>,
    /// Reading has reached the end, so write errors are returned directly.
    ended: bool,
}

impl<I> DeferredWriteError<I> {
    pub(crate) fn new(io: I) -> DeferredWriteError<I> {
        DeferredWriteError { io, write_failed: false, failed: None, ended: false }
    }

    pub(crate) fn into_inner(self) -> I {
        self.io
    }

    pub(crate) fn get_ref(&self) -> &I {
        &self.io
    }

    pub(crate) fn write_failed(&self) -> bool {
        self.write_failed
    }
}

impl<I: Unpin> DeferredWriteError<I> {
    /// Runs a write operation. If its error is deferred, returns `done` as if it had succeeded.
    fn write<T>(
        &mut self,
        cx: &mut Context<'_>,
        done: T,
        write: impl FnOnce(Pin<&mut I>, &mut Context<'_>) -> Poll<Result<T>>,
    ) -> Poll<Result<T>> {
        let error = if self.write_failed {
            ErrorKind::BrokenPipe.into()
        } else {
            match write(Pin::new(&mut self.io), cx) {
                Poll::Ready(Err(error)) => error,
                polled => return polled,
            }
        };

        if self.ended {
            return Poll::Ready(Err(error));
        }
        if !self.write_failed {
            self.write_failed = true;
            self.failed = Some(error);
            // On a broken connection, nothing else may wake the reader.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(done))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for DeferredWriteError<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let before = out.filled().len();
        let read = ready!(Pin::new(&mut self.io).poll_read(cx, out));
        if read.is_ok() && (out.filled().len() > before || out.remaining() == 0) {
            return Poll::Ready(read);
        }

        self.ended = true;
        match self.failed.take() {
            // The kernel reports a reset only once, and the write consumed it, so this read looks like a clean EOF.
            // After a broken pipe, the EOF really is clean: the peer had closed before it rejected the write.
            Some(error) if error.kind() != ErrorKind::BrokenPipe => Poll::Ready(Err(error)),
            _ => Poll::Ready(read),
        }
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for DeferredWriteError<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<Result<usize>> {
        self.write(cx, data.len(), |io, cx| io.poll_write(cx, data))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let all = data.iter().map(|slice| slice.len()).sum();
        self.write(cx, all, |io, cx| io.poll_write_vectored(cx, data))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.write(cx, (), |io, cx| io.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.write(cx, (), |io, cx| io.poll_shutdown(cx))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Returns a connection and its peer, which has unread data.
    async fn connection() -> (DeferredWriteError<TcpStream>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut near =
            DeferredWriteError::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        near.write_all(b"an upload").await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        far.peek(&mut [0]).await.unwrap();
        (near, far)
    }

    /// Writes until a write fails.
    async fn write_until_failure(near: &mut DeferredWriteError<TcpStream>) {
        let writing = async {
            while !near.write_failed() {
                near.write_all(b"more of it").await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        within("a write fails", writing).await;
    }

    #[tokio::test]
    async fn early_response_is_readable_after_a_write_error() {
        let (mut near, mut far) = connection().await;
        far.write_all(b"too large").await.unwrap();
        // Closing with unread data sends a reset.
        drop(far);
        write_until_failure(&mut near).await;
        let mut response = [0; 32];
        assert_eq!(near.read(&mut response).await.unwrap(), 9);
        assert_eq!(near.read(&mut response).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
        assert!(near.write_all(b"into the void").await.is_err(), "errors are not deferred after the end");
    }

    #[tokio::test]
    async fn clean_eof_stays_clean_after_a_write_error() {
        let (mut near, mut far) = connection().await;
        far.read_exact(&mut [0; 9]).await.unwrap();
        far.write_all(b"that is all").await.unwrap();
        // A drop alone sends no FIN while a child process that another test is spawning holds a copy of the socket.
        far.shutdown().await.unwrap();
        drop(far);
        write_until_failure(&mut near).await;
        let mut response = Vec::new();
        near.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"that is all");
        assert!(near.write_all(b"into the void").await.is_err());
    }
}
