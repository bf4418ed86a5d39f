//! TCP socket options for accepted and dialed connections: keepalive, reset on close, and a short send queue.

use std::io::{ErrorKind, Result};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Idle time before TCP keepalive probes start. A peer that loses power or its network sends no FIN, and its idle
/// WebSocket would otherwise hold its permits forever.
pub const SILENCE: Duration = Duration::from_secs(60);
/// Interval between keepalive probes. Linux closes the connection after nine unacknowledged probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// Unsent bytes allowed by [`limit_unsent`]: what Linux sends at a time. A lower limit slows fast uploads.
pub(crate) const MAX_UNSENT: u32 = 64 << 10;
/// Whether listeners set `SO_REUSEADDR`. Without it, connections in TIME_WAIT would block a port after a restart. On
/// Windows, the option would instead allow binding a port that is in use.
const REUSE_ADDRESS: bool = cfg!(unix);

/// Enables TCP keepalive, with probes starting after `idle`. Connections accepted from a listener inherit it.
///
/// # Errors
/// Fails if the system rejects the option.
pub fn set_keepalive<'s, S>(socket: &'s S, idle: Duration) -> Result<()>
where
    SockRef<'s>: From<&'s S>,
{
    SockRef::from(socket)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(PROBE_INTERVAL))
}

/// Makes the kernel reset the connection on close, even if this process is killed. Otherwise the peer could mistake
/// truncated unframed data for a complete message. Disable it before a clean close.
pub fn set_reset_on_close(socket: &TcpStream, reset: bool) {
    // If this fails, a normal close is the only option.
    let _ = SockRef::from(socket).set_linger(reset.then_some(Duration::ZERO));
}

/// Limits the unsent bytes that Linux queues on a multiplexed connection (`TCP_NOTSENT_LOWAT`). Otherwise it queues
/// megabytes of one transfer, and on a slow link all other streams wait behind them. No effect on other systems.
pub fn limit_unsent(socket: &TcpStream) {
    set_max_unsent(socket, MAX_UNSENT);
}

pub(crate) fn set_max_unsent(socket: &TcpStream, bytes: u32) {
    // Best effort: this is only an optimization.
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(socket).set_tcp_notsent_lowat(bytes);
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, bytes);
}

/// Whether Linux has yet to send some of what was written to a socket with [`limit_unsent`]. It is always false on other
/// systems, and once the write side is shut down.
pub(crate) fn has_unsent(socket: &TcpStream) -> bool {
    // With this limit, the socket is writable only if nothing is queued.
    set_max_unsent(socket, 1);
    let is_empty = is_writable(socket);
    limit_unsent(socket);
    !is_empty
}

/// Whether the kernel reports the socket as writable. The runtime cannot tell, because it considers a socket writable
/// until a write fails.
#[cfg(target_os = "linux")]
pub(crate) fn is_writable(socket: &TcpStream) -> bool {
    use std::os::fd::AsFd as _;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) != Ok(0)
}

#[cfg(not(target_os = "linux"))]
fn is_writable(_: &TcpStream) -> bool {
    true
}

/// Binds a nonblocking listener whose connections use TCP keepalive.
///
/// # Errors
/// Fails if the address is in use or not permitted.
pub fn listen(addr: SocketAddr) -> Result<TcpListener> {
    BoundSocket::new(addr, REUSE_ADDRESS)?.listen()
}

/// A TCP socket that holds its address, and refuses connections until it listens.
#[derive(Debug)]
#[non_exhaustive]
pub struct BoundSocket(socket2::Socket);

impl BoundSocket {
    /// Binds the address.
    ///
    /// # Errors
    /// Fails if the address is in use or not permitted.
    pub fn bind(addr: SocketAddr) -> Result<BoundSocket> {
        // With `SO_REUSEADDR`, Linux lets others bind the address as long as nobody listens on it.
        let reuse_address = false;
        BoundSocket::new(addr, reuse_address).or_else(|_| BoundSocket::new(addr, REUSE_ADDRESS))
    }

    fn new(addr: SocketAddr, reuse_address: bool) -> Result<BoundSocket> {
        let socket = socket2::Socket::new(socket2::Domain::for_address(addr), socket2::Type::STREAM, None)?;
        socket.set_reuse_address(reuse_address)?;
        socket.set_nonblocking(true)?;
        set_keepalive(&socket, SILENCE)?;
        socket.bind(&addr.into())?;
        Ok(BoundSocket(socket))
    }

    /// The address, with port 0 resolved.
    ///
    /// # Errors
    /// Fails if the system does not report it.
    pub fn local_addr(&self) -> Result<SocketAddr> {
        self.0.local_addr()?.as_socket().ok_or_else(|| ErrorKind::AddrNotAvailable.into())
    }

    /// Starts to listen, and returns a listener like that of [`listen`].
    ///
    /// # Errors
    /// Fails if another socket has started to listen on the address.
    pub fn listen(self) -> Result<TcpListener> {
        self.0.set_reuse_address(REUSE_ADDRESS)?;
        self.0.listen(4096)?;
        Ok(self.0.into())
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::dial::connect;

    #[tokio::test]
    async fn limit_unsent_bounds_the_send_queue() {
        let unread = tokio::net::TcpSocket::new_v4().unwrap();
        unread.set_recv_buffer_size(4 << 10).unwrap();
        unread.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let unread = unread.listen(1).unwrap();
        let stream = connect([unread.local_addr().unwrap()], None).await.unwrap();
        limit_unsent(&stream);
        assert!(!has_unsent(&stream));
        let taken: usize = std::iter::from_fn(|| stream.try_write(&[0; 4 << 10]).ok()).sum();
        assert!((1..=2 * MAX_UNSENT as usize).contains(&taken), "{taken} bytes");
        assert!(has_unsent(&stream));
    }
}
