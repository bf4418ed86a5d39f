//! A bidirectional copy that delivers all data and propagates how each peer ended.
//!
//! | One peer | The other peer |
//! |---|---|
//! | half-closes | sees EOF, and may keep sending |
//! | rejects writes | still receives everything the first peer sent, and its EOF or reset |
//! | aborts | receives the data sent so far, and is then aborted too |

use std::future::poll_fn;
use std::io::{ErrorKind, Result};

use bytes::BytesMut;
use piko_tunnel::flow::read_size::ReadSize;
use piko_tunnel::limits::FLUSH_DELAY;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::deferred_write_error::DeferredWriteError;
use crate::limits::LINGER;

/// How long a connection may stay half-closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HalfClose {
    /// There is no limit, because a command's output may long outlive its input. The node closes idle connections.
    Unlimited,
    /// The second direction gets `LINGER` to close after the first. This is for WebSockets.
    Limited,
}

/// Copies in both directions until both reach EOF. If one peer aborts, both streams are dropped without a shutdown,
/// which resets them.
///
/// `gone` resolves when `near` disconnects, which reads cannot detect after its EOF.
pub async fn copy_bidirectional(
    near: impl AsyncRead + AsyncWrite + Unpin + Send,
    far: impl AsyncRead + AsyncWrite + Unpin + Send,
    gone: impl Future<Output = ()> + Send,
    half_close: HalfClose,
) -> Result<()> {
    let (mut from_near, mut to_near) = split(DeferredWriteError::new(near));
    let (mut from_far, mut to_far) = split(DeferredWriteError::new(far));
    let near_ended = CancellationToken::new();
    let far_ended = CancellationToken::new();

    // This future only borrows the streams, since dropping one resets it.
    let both = async {
        tokio::try_join!(
            copy_one_direction(&mut from_near, &mut to_far, &near_ended),
            copy_one_direction(&mut from_far, &mut to_near, &far_ended)
        )
    };
    let closing = async {
        tokio::select! {
            () = near_ended.cancelled() => {}
            () = far_ended.cancelled() => {}
        }
        sleep(LINGER).await;
    };
    let abandoned = async {
        gone.await;
        // Data from `near` may still be in transit, and copying it ends in the error. The service may never read that
        // data, though, so the wait is limited.
        let _ = timeout(LINGER, near_ended.cancelled()).await;
    };

    let ended = tokio::select! {
        ended = both => ended.map(drop),
        () = abandoned => Err(ErrorKind::ConnectionReset.into()),
        () = closing, if half_close == HalfClose::Limited => Err(ErrorKind::TimedOut.into()),
    };
    if ended.is_err() {
        // Let the last data go out before the stream is reset.
        sleep(FLUSH_DELAY).await;
    }
    ended
}

/// Copies one direction, including its EOF. Unlike `tokio::io::copy`, it writes everything it has read before it can
/// hit a read error.
async fn copy_one_direction(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    ended: &CancellationToken,
) -> Result<()> {
    let mut size = ReadSize::default();
    let mut chunk = BytesMut::new();
    // One side is always a socket, so tokio's cooperative budget makes this loop yield.
    while poll_fn(|cx| size.poll_read(from, cx, &mut chunk)).await? > 0 {
        to.write_all_buf(&mut chunk).await?;
        // TLS and WebSocket streams buffer until flushed.
        to.flush().await?;
    }
    to.shutdown().await?;
    ended.cancel();
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::future::pending;

    use piko_test_support::within;
    use tokio::io::{AsyncReadExt as _, duplex};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::io::abort::AbortOnDrop;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (near, far) = tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        (near.unwrap(), far.unwrap().0)
    }

    /// Returns two peers and the task that copies between them.
    async fn proxied() -> (TcpStream, TcpStream, tokio::task::JoinHandle<Result<()>>) {
        let (near, a) = pair().await;
        let (b, far) = pair().await;
        let a = AbortOnDrop::new(Box::new(a));
        let b = AbortOnDrop::new(Box::new(b));
        (near, far, tokio::spawn(copy_bidirectional(a, b, pending(), HalfClose::Unlimited)))
    }

    #[tokio::test]
    async fn each_direction_closes_independently() {
        let (mut near, mut far, task) = proxied().await;
        near.write_all(b"request").await.unwrap();
        near.shutdown().await.unwrap();
        let mut received = String::new();
        far.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "request");
        far.write_all(b"response").await.unwrap();
        drop(far);
        near.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "requestresponse");
        task.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn data_is_delivered_before_a_reset() {
        let (near, mut far, task) = proxied().await;
        near.writable().await.unwrap();
        near.try_write(b"half of it").unwrap();
        let mut received = [0; 10];
        far.read_exact(&mut received).await.unwrap();
        near.set_zero_linger().unwrap();
        drop(near);
        let error = within("the reset", far.read(&mut received)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert!(task.await.unwrap().is_err());
    }

    /// `tokio::io::copy` loses buffered data when a read error follows it.
    #[tokio::test]
    async fn slow_reader_receives_the_final_data_of_a_service_that_resets() {
        let (mut near, slow) = duplex(4);
        let (to_service, mut service) = pair().await;
        let task = tokio::spawn(copy_bidirectional(slow, to_service, pending(), HalfClose::Unlimited));
        near.write_all(b"an upload, and more").await.unwrap();
        service.write_all(b"that is too much for me").await.unwrap();
        service.peek(&mut [0]).await.unwrap();
        // Closing with unread data sends a reset.
        drop(service);
        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"that is too much for me");
        assert!(task.await.unwrap().is_err());
    }
}
