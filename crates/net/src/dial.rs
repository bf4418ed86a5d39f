//! Outbound TCP connections with staggered attempts across a host's addresses, so that an unreachable address does not
//! block the others.

use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::socket::set_keepalive;

/// Delay before the next address is tried in parallel (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Tries the addresses in order and returns the first connection established. `keepalive` is the idle time for
/// [`set_keepalive`]; `None` disables TCP keepalive.
///
/// # Errors
/// Fails if every attempt fails. An unresponsive address takes the OS connect timeout, which is minutes.
pub async fn connect(
    addrs: impl IntoIterator<Item = SocketAddr>,
    keepalive: Option<Duration>,
) -> Result<TcpStream> {
    let stream = race(addrs, |addr| async move { socket_for(addr)?.connect(addr).await }).await?;
    // Nagle's algorithm would hold a small frame back until the one before it is acknowledged.
    stream.set_nodelay(true)?;
    if let Some(keepalive) = keepalive {
        set_keepalive(&stream, keepalive)?;
    }
    Ok(stream)
}

/// Starts an attempt at each address in turn, without canceling the earlier ones, and returns the first success.
///
/// # Errors
/// Fails if every attempt fails.
pub async fn race<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    addrs: impl IntoIterator<Item = SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T> {
    let mut addrs = addrs.into_iter();
    let mut last_error = Error::new(ErrorKind::NotFound, "the name has no address");
    // Dropping the set cancels the remaining attempts.
    let mut attempts = JoinSet::new();
    loop {
        let wait = match addrs.next() {
            Some(addr) => {
                attempts.spawn(attempt(addr));
                ATTEMPT_DELAY
            }
            None => Duration::MAX,
        };
        match timeout(wait, attempts.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            // Prefer "connection refused": it shows that the host is up.
            Ok(Some(Ok(Err(error)))) if last_error.kind() != ErrorKind::ConnectionRefused => {
                last_error = error;
            }
            // The attempt failed or its delay has passed, so the next address gets its turn.
            Ok(Some(_)) | Err(_) => {}
            // No address and no attempt is left.
            Ok(None) => return Err(last_error),
        }
    }
}

/// Creates a socket for the address's family, and records it so that a forked child can close its copy.
fn socket_for(addr: SocketAddr) -> Result<TcpSocket> {
    #[cfg(unix)]
    let mut sockets = crate::fork::Sockets::lock();
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    #[cfg(unix)]
    sockets.add(&socket);
    Ok(socket)
}

/// Whether a host is `localhost` or a loopback address, which may be in brackets.
pub fn is_loopback_host(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use socket2::{Domain, SockRef, Socket, Type};
    use tokio::net::TcpListener;

    use super::*;
    use crate::socket::SILENCE;

    /// Returns an address that is unresponsive because its accept queue is full. Keep the other values alive.
    async fn silent() -> (SocketAddr, Socket, Vec<TcpStream>) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        socket.listen(0).unwrap();
        let addr = socket.local_addr().unwrap().as_socket().unwrap();
        let mut queue = Vec::new();
        while let Ok(queued) = timeout(ATTEMPT_DELAY, TcpStream::connect(addr)).await {
            queue.push(queued.unwrap());
        }
        (addr, socket, queue)
    }

    #[tokio::test]
    async fn an_unresponsive_address_does_not_block_the_next() {
        let (dead, _socket, _queue) = silent().await;
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = node.local_addr().unwrap();
        let refuses = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        for addrs in [vec![live], vec![dead, live], vec![refuses, dead, live], vec![live, dead]] {
            let stream = within("one of them connects", connect(addrs, Some(SILENCE))).await.unwrap();
            assert_eq!(stream.peer_addr().unwrap(), live);
            assert!(SockRef::from(&stream).keepalive().unwrap());
        }
        let refused = within("all refuse", connect([refuses, refuses], None)).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        assert!(connect([], None).await.is_err());
    }
}
