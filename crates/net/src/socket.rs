//! Options of TCP sockets, accepted or dialled: keepalive, reset on close, and a short send queue.

use std::io::Result;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// After so much silence the system asks whether the other end is still there. One that lost its power or its network
/// says no goodbye, and an idle WebSocket would keep its places for ever.
pub const SILENCE: Duration = Duration::from_secs(60);
/// How often it asks then. After nine unanswered probes (Linux) the connection has ended.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// Bytes that wait unsent after [`limit_unsent`]: what Linux sends in one go. With less, fast uploads measured slower.
const MAX_UNSENT: u32 = 64 << 10;

/// Has the system ask after the other end of a connection that has been silent for so long. Of a listener, all that it
/// accepts inherit it.
///
/// # Errors
/// If the system does not let us.
pub fn set_keepalive<'s, S>(socket: &'s S, idle: Duration) -> Result<()>
where
    SockRef<'s>: From<&'s S>,
{
    SockRef::from(socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(PROBE_INTERVAL))
}

/// Has the system reset a connection that is closed before its end was said, also when this process is killed: of bytes that
/// nothing frames, the other end would take half for the whole. To be taken back before that end is said.
pub fn set_reset_on_close(socket: &TcpStream, reset: bool) {
    // One that cannot be reset is closed: that is all that is left.
    let _ = SockRef::from(socket).set_linger(reset.then_some(Duration::ZERO));
}

/// Limits the unsent bytes that Linux queues for a connection which streams share (`TCP_NOTSENT_LOWAT`). Otherwise it queues
/// megabytes of one transfer, and on a slow line all other streams wait behind them. Does nothing on other systems.
pub fn limit_unsent(socket: &TcpStream) {
    // Without it, the connection works all the same.
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(socket).set_tcp_notsent_lowat(MAX_UNSENT);
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, MAX_UNSENT);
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
        let taken: usize = std::iter::from_fn(|| stream.try_write(&[0; 4 << 10]).ok()).sum();
        assert!((1..=2 * MAX_UNSENT as usize).contains(&taken), "{taken} bytes");
    }
}
