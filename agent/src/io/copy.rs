//! Two connections of bytes made one: each end hears all that the other has said, and sees how it ended.
//!
//! | One end | The other |
//! |---|---|
//! | ends its side | sees that end, and may still speak |
//! | refuses what it is sent | is still passed all that came from the first, and its end |
//! | breaks off | is passed what came before, and is then broken off, too |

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

/// Copies both ways until both ends are done. If one breaks off, both are dropped unfinished: they are of kinds that are
/// reset then. `gone`: ready when `near` is gone, which reading does not tell once its side has ended. `websocket`: an end
/// that was closed has a moment for its last words; of other protocols, the output of a command may outlive its input by
/// far, and the node ends what is silent.
pub(crate) async fn copy_bidirectional(
    near: impl AsyncRead + AsyncWrite + Unpin + Send,
    far: impl AsyncRead + AsyncWrite + Unpin + Send,
    gone: impl Future<Output = ()> + Send,
    websocket: bool,
) -> Result<()> {
    let (mut from_near, mut to_near) = split(DeferredWriteError::new(near));
    let (mut from_far, mut to_far) = split(DeferredWriteError::new(far));
    let (near_ended, far_ended) = (CancellationToken::new(), CancellationToken::new());
    // Both ends outlive it: what is dropped is reset.
    let both = async {
        tokio::try_join!(
            copy_one_way(&mut from_near, &mut to_far, &near_ended),
            copy_one_way(&mut from_far, &mut to_near, &far_ended)
        )
    };
    let closing = async {
        tokio::select! {
            () = near_ended.cancelled() => {}
            () = far_ended.cancelled() => {}
        }
        sleep(LINGER).await;
    };
    let ended = tokio::select! {
        ended = both => ended.map(drop),
        // What it had said is still on its way, and then reading tells. But a service may never read it.
        _ = async { gone.await; timeout(LINGER, near_ended.cancelled()).await } => {
            Err(ErrorKind::ConnectionReset.into())
        }
        () = closing, if websocket => Err(ErrorKind::TimedOut.into()),
    };
    if ended.is_err() {
        // What was copied last leaves before its stream is reset.
        sleep(FLUSH_DELAY).await;
    }
    ended
}

/// One direction, with its end. Unlike `tokio::io::copy`, it writes all that it has read before it reads that the
/// rest is lost.
async fn copy_one_way(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    ended: &CancellationToken,
) -> Result<()> {
    let (mut size, mut chunk) = (ReadSize::default(), BytesMut::new());
    // One of both ends is a socket, which tokio's budget makes pause.
    while poll_fn(|cx| size.poll_read(from, cx, &mut chunk)).await? > 0 {
        to.write_all_buf(&mut chunk).await?;
        // TLS and WebSocket keep bytes back until then.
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

    /// Two ends, and what is between them.
    async fn proxied() -> (TcpStream, TcpStream, tokio::task::JoinHandle<Result<()>>) {
        let ((near, a), (b, far)) = (pair().await, pair().await);
        let (a, b) = (AbortOnDrop::new(Box::new(a)), AbortOnDrop::new(Box::new(b)));
        (near, far, tokio::spawn(copy_bidirectional(a, b, pending(), false)))
    }

    #[tokio::test]
    async fn each_side_ends_by_itself() {
        let (mut near, mut far, task) = proxied().await;
        near.write_all(b"question").await.unwrap();
        near.shutdown().await.unwrap();
        let mut received = String::new();
        far.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "question");
        far.write_all(b"answer").await.unwrap();
        drop(far);
        near.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "questionanswer");
        task.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn what_was_said_before_a_break_is_heard_and_the_break_is_seen() {
        let (near, mut far, task) = proxied().await;
        near.writable().await.unwrap();
        near.try_write(b"half of it").unwrap();
        let mut received = [0; 10];
        far.read_exact(&mut received).await.unwrap();
        near.set_zero_linger().unwrap();
        drop(near);
        let error = within("the break", far.read(&mut received)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert!(task.await.unwrap().is_err());
    }

    /// What `tokio::io::copy` had read was lost with the break behind it.
    #[tokio::test]
    async fn a_slow_reader_hears_the_last_word_of_a_service_that_takes_no_more() {
        let ((mut near, slow), (to_service, mut service)) = (duplex(4), pair().await);
        let task = tokio::spawn(copy_bidirectional(slow, to_service, pending(), false));
        near.write_all(b"an upload, and more").await.unwrap();
        service.write_all(b"that is too much for me").await.unwrap();
        service.peek(&mut [0]).await.unwrap();
        // With bytes unread: its system resets the connection.
        drop(service);
        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"that is too much for me");
        assert!(task.await.unwrap().is_err());
    }
}
