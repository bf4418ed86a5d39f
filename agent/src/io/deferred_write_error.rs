//! A connection whose other end is heard out. A service may answer an upload early and close: then it refuses what is
//! still written to it, while its answer waits here to be read. So a write that fails is told by the read that finds
//! nothing more.

use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Such a connection. What is written after a write that failed goes nowhere, until all was read.
pub(crate) struct DeferredWriteError<I> {
    io: I,
    write_failed: WriteFailed,
    /// Why writing failed, until the reader is told.
    failed: Option<Error>,
    /// There is nothing more to read: from now on a write that fails says so itself.
    ended: bool,
}

/// Has the other end refused to take more?
#[derive(Clone, Default)]
pub(crate) struct WriteFailed(Arc<AtomicBool>);

impl WriteFailed {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl<I> DeferredWriteError<I> {
    pub(crate) fn new(io: I) -> DeferredWriteError<I> {
        DeferredWriteError { io, write_failed: WriteFailed::default(), failed: None, ended: false }
    }

    pub(crate) fn into_inner(self) -> I {
        self.io
    }

    /// For somebody who does not see the connection.
    pub(crate) fn write_failed(&self) -> WriteFailed {
        self.write_failed.clone()
    }
}

impl<I: Unpin> DeferredWriteError<I> {
    /// Writes, or counts it as `done` where the reader is to tell why it was not.
    fn write<T>(
        &mut self,
        cx: &mut Context<'_>,
        done: T,
        write: impl FnOnce(Pin<&mut I>, &mut Context<'_>) -> Poll<Result<T>>,
    ) -> Poll<Result<T>> {
        let error = match self.write_failed.get() {
            true => ErrorKind::BrokenPipe.into(),
            false => match write(Pin::new(&mut self.io), cx) {
                Poll::Ready(Err(error)) => error,
                polled => return polled,
            },
        };
        if self.ended {
            return Poll::Ready(Err(error));
        }
        if !self.write_failed.0.swap(true, Relaxed) {
            self.failed = Some(error);
            // Nothing else may wake the reader of a connection that is broken.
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
            // The system tells of a reset once, and the write was told: what is read looks like an end in order. It is
            // one after a broken pipe: the other end had closed before it refused.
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

    /// A connection, and the other end, which has read nothing of what was sent to it.
    async fn connection() -> (DeferredWriteError<TcpStream>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut near = DeferredWriteError::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        near.write_all(b"an upload").await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        far.peek(&mut [0]).await.unwrap();
        (near, far)
    }

    /// Writes until the other end's refusal is known.
    async fn write_until_failure(near: &mut DeferredWriteError<TcpStream>) {
        let write_failed = near.write_failed();
        let writing = async {
            while !write_failed.get() {
                near.write_all(b"more of it").await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        within("the other end refuses", writing).await;
    }

    #[tokio::test]
    async fn an_early_answer_is_read_though_the_rest_of_the_upload_was_refused() {
        let (mut near, mut far) = connection().await;
        far.write_all(b"too large").await.unwrap();
        // With bytes unread: its system resets the connection.
        drop(far);
        write_until_failure(&mut near).await;
        let mut response = [0; 32];
        assert_eq!(near.read(&mut response).await.unwrap(), 9);
        assert_eq!(near.read(&mut response).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
        assert!(near.write_all(b"into the void").await.is_err(), "there is nobody left to hear out");
    }

    #[tokio::test]
    async fn an_end_in_order_stays_one_though_more_was_written_after_it() {
        let (mut near, mut far) = connection().await;
        far.read_exact(&mut [0; 9]).await.unwrap();
        far.write_all(b"that is all").await.unwrap();
        // A drop alone sends no end while a child that another test is starting has a copy of the socket.
        far.shutdown().await.unwrap();
        drop(far);
        write_until_failure(&mut near).await;
        let mut response = Vec::new();
        near.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"that is all");
        assert!(near.write_all(b"into the void").await.is_err());
    }
}
