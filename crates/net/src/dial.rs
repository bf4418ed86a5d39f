//! Connects to a name: by whichever of its addresses answers. One may be of a machine that is off, or of a network that
//! leads nowhere, and says nothing.

use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::socket::set_keepalive;

/// How long an address is tried alone, before the next one is tried beside it (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to the first of the addresses that answers; they are tried in their order. `silence`: see [`set_keepalive`]; with
/// `None`, nobody asks.
///
/// # Errors
/// If none answers. One that is silent is waited for as long as the system does, which is minutes.
pub async fn connect(
    addrs: impl IntoIterator<Item = SocketAddr>,
    keepalive: Option<Duration>,
) -> Result<TcpStream> {
    let stream = first(addrs.into_iter()).await?;
    // Nagle's algorithm would hold a small frame back until the one before it is acknowledged.
    stream.set_nodelay(true)?;
    if let Some(keepalive) = keepalive {
        set_keepalive(&stream, keepalive)?;
    }
    Ok(stream)
}

async fn first(mut addrs: impl Iterator<Item = SocketAddr>) -> Result<TcpStream> {
    let mut last_error = Error::new(ErrorKind::NotFound, "the name has no address");
    // What is still tried when it is dropped is given up.
    let mut attempts = JoinSet::new();
    loop {
        let wait = match addrs.next() {
            Some(addr) => {
                attempts.spawn(TcpStream::connect(addr));
                ATTEMPT_DELAY
            }
            None => Duration::MAX,
        };
        match timeout(wait, attempts.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            // A refusal says most: there is a machine.
            Ok(Some(Ok(Err(error)))) if last_error.kind() != ErrorKind::ConnectionRefused => last_error = error,
            Ok(Some(_)) | Err(_) => {}
            Ok(None) => return Err(last_error),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use socket2::{Domain, SockRef, Socket, Type};
    use tokio::net::TcpListener;

    use super::*;
    use crate::socket::SILENCE;

    /// An address that does not answer: its queue is full. It lasts as long as what comes with it.
    async fn silent() -> (SocketAddr, Socket, Vec<TcpStream>) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        socket.listen(0).unwrap();
        let addr = socket.local_addr().unwrap().as_socket().unwrap();
        let mut queue = Vec::new();
        while let Ok(waits) = timeout(ATTEMPT_DELAY, TcpStream::connect(addr)).await {
            queue.push(waits.unwrap());
        }
        (addr, socket, queue)
    }

    /// Such an agent never got its tunnel, though curl got through.
    #[tokio::test]
    async fn an_unresponsive_address_does_not_block_the_next() {
        let (dead, _socket, _queue) = silent().await;
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = node.local_addr().unwrap();
        let refuses = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        for addrs in [vec![live], vec![dead, live], vec![refuses, dead, live], vec![live, dead]] {
            let stream = within("one of them answers", connect(addrs, Some(SILENCE))).await.unwrap();
            assert_eq!(stream.peer_addr().unwrap(), live);
            assert!(SockRef::from(&stream).keepalive().unwrap());
        }
        let refused = within("all refuse", connect([refuses, refuses], None)).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        assert!(connect([], None).await.is_err());
    }
}
