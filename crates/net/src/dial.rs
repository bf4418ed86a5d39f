//! Connects to a name: by whichever of its addresses answers. One may be of a machine that is off, or of a network that
//! leads nowhere, and says nothing.

use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// After so much silence the system asks whether the other end is still there. One that lost its power or its network
/// says no goodbye, and an idle WebSocket would keep its places for ever.
pub const SILENCE: Duration = Duration::from_secs(60);
/// How often it asks then. After nine unanswered probes (Linux) the connection has ended.
const PROBES: Duration = Duration::from_secs(15);
/// How long an address is tried alone, before the next one is tried beside it (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);
/// Bytes that wait unsent after [`queue_little`]: what Linux sends in one go. With less, fast uploads measured slower.
const MAX_UNSENT: u32 = 64 << 10;

/// Has the system ask after the other end of a connection that has been silent for so long. Of a listener, all that it
/// accepts inherit it.
///
/// # Errors
/// If the system does not let us.
pub fn ask_after<'s, S>(socket: &'s S, silence: Duration) -> Result<()>
where
    SockRef<'s>: From<&'s S>,
{
    SockRef::from(socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(silence).with_interval(PROBES))
}

/// Has the system reset a connection that is closed before its end was said, also when this process is killed: of bytes that
/// nothing frames, the other end would take half for the whole. To be taken back before that end is said.
pub fn reset_if_cut(socket: &TcpStream, reset: bool) {
    // One that cannot be reset is closed: that is all that is left.
    let _ = SockRef::from(socket).set_linger(reset.then_some(Duration::ZERO));
}

/// Limits the unsent bytes that Linux queues for a connection which streams share (`TCP_NOTSENT_LOWAT`). Otherwise it queues
/// megabytes of one transfer, and on a slow line all other streams wait behind them. Does nothing on other systems.
pub fn queue_little(socket: &TcpStream) {
    // Without it, the connection works all the same.
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(socket).set_tcp_notsent_lowat(MAX_UNSENT);
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, MAX_UNSENT);
}

/// Connects to the first of the addresses that answers; they are tried in their order. `silence`: see [`ask_after`]; with
/// `None`, nobody asks.
///
/// # Errors
/// If none answers. One that is silent is waited for as long as the system does, which is minutes.
pub async fn connect(
    addrs: impl IntoIterator<Item = SocketAddr>,
    silence: Option<Duration>,
) -> Result<TcpStream> {
    let stream = first(addrs.into_iter()).await?;
    // Nagle's algorithm would hold a small frame back until the one before it is acknowledged.
    stream.set_nodelay(true)?;
    if let Some(silence) = silence {
        ask_after(&stream, silence)?;
    }
    Ok(stream)
}

async fn first(mut addrs: impl Iterator<Item = SocketAddr>) -> Result<TcpStream> {
    let mut failed = Error::new(ErrorKind::NotFound, "the name has no address");
    // What is still tried when it is dropped is given up.
    let mut tries = JoinSet::new();
    loop {
        let wait = match addrs.next() {
            Some(addr) => {
                tries.spawn(TcpStream::connect(addr));
                HEAD_START
            }
            None => Duration::MAX,
        };
        match timeout(wait, tries.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            // A refusal says most: there is a machine.
            Ok(Some(Ok(Err(error)))) if failed.kind() != ErrorKind::ConnectionRefused => failed = error,
            Ok(Some(_)) | Err(_) => {}
            Ok(None) => return Err(failed),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use socket2::{Domain, Socket, Type};
    use tokio::net::TcpListener;

    use super::*;

    /// An address that does not answer: its queue is full. It lasts as long as what comes with it.
    async fn silent() -> (SocketAddr, Socket, Vec<TcpStream>) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        socket.listen(0).unwrap();
        let addr = socket.local_addr().unwrap().as_socket().unwrap();
        let mut queue = Vec::new();
        while let Ok(waits) = timeout(HEAD_START, TcpStream::connect(addr)).await {
            queue.push(waits.unwrap());
        }
        (addr, socket, queue)
    }

    /// Such an agent never got its tunnel, though curl got through.
    #[tokio::test]
    async fn an_address_that_does_not_answer_keeps_nobody_from_the_next() {
        let (dead, _socket, _queue) = silent().await;
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = node.local_addr().unwrap();
        let refuses = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        for addrs in [vec![live], vec![dead, live], vec![refuses, dead, live], vec![live, dead]] {
            let stream = within("one of them answers", connect(addrs, Some(SILENCE))).await.unwrap();
            assert_eq!(stream.peer_addr().unwrap(), live);
            assert!(SockRef::from(&stream).keepalive().unwrap());
        }
        let nobody = within("all refuse", connect([refuses, refuses], None)).await.unwrap_err();
        assert_eq!(nobody.kind(), ErrorKind::ConnectionRefused);
        assert!(connect([], None).await.is_err());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_shared_connection_takes_little_that_it_cannot_send() {
        let deaf = tokio::net::TcpSocket::new_v4().unwrap();
        deaf.set_recv_buffer_size(4 << 10).unwrap();
        deaf.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let deaf = deaf.listen(1).unwrap();
        let stream = connect([deaf.local_addr().unwrap()], None).await.unwrap();
        queue_little(&stream);
        let taken: usize = std::iter::from_fn(|| stream.try_write(&[0; 4 << 10]).ok()).sum();
        assert!((1..=2 * MAX_UNSENT as usize).contains(&taken), "{taken} bytes");
    }
}
