//! TCP tuning for connections to a local service. Linux's defaults suit real networks and slow loopback down. These
//! functions have no effect on other connections or other systems.

use socket2::SockRef;
use tokio::net::TcpStream;

/// A receive buffer of this many bytes has grown at least once: Linux starts with 128 KiB.
const GROWN: usize = 256 << 10;
/// Receive buffer size that [`cap_receive_buffer`] requests, in bytes. Linux doubles it, which fits three of the
/// agent's reads. A third of this size slows downloads.
const BUFFER: usize = 384 << 10;

fn applies(socket: &TcpStream) -> bool {
    cfg!(target_os = "linux") && socket.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Switches the connection to Reno congestion control, which needs no privileges. BBR, the default on some systems,
/// paces packets with timers and makes uploads 6 to 10% slower.
pub fn send_unpaced(socket: &TcpStream) {
    if applies(socket) {
        // Best effort: this is only an optimization.
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(socket).set_tcp_congestion(b"reno");
    }
}

/// Stops the receive buffer, and thus the window, from growing. Returns false if it is too early; call it again after
/// the next large read.
///
/// Linux lets both grow to 10 MiB or more, and a fast service keeps them full. Data then falls out of the CPU cache
/// before it is read, and a stalled download pins all that memory.
///
/// The window stays at about its size at the time of this call, so the cap waits until the buffer has grown once. The
/// initial window holds only about one 64 KiB loopback packet.
pub fn cap_receive_buffer(socket: &TcpStream) -> bool {
    if !applies(socket) {
        return true;
    }
    let socket = SockRef::from(socket);
    if socket.recv_buffer_size().is_ok_and(|size| size < GROWN) {
        return false;
    }
    // Best effort: this is only an optimization.
    let _ = socket.set_recv_buffer_size(BUFFER);
    true
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn connection() -> (TcpStream, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(), listener)
    }

    #[tokio::test]
    async fn a_local_connection_is_not_paced() {
        let (stream, _listener) = connection().await;
        send_unpaced(&stream);
        assert!(SockRef::from(&stream).tcp_congestion().unwrap().starts_with(b"reno\0"));
    }

    #[tokio::test]
    async fn a_buffer_is_capped_only_once_it_has_grown() {
        let (stream, _listener) = connection().await;
        let socket = SockRef::from(&stream);
        socket.set_recv_buffer_size(GROWN / 4).unwrap();
        assert!(!cap_receive_buffer(&stream));
        assert_eq!(socket.recv_buffer_size().unwrap(), GROWN / 2);
        socket.set_recv_buffer_size(GROWN / 2).unwrap();
        assert!(cap_receive_buffer(&stream));
        // `net.core.rmem_max` may allow less than was requested.
        assert!((GROWN + 1..=2 * BUFFER).contains(&socket.recv_buffer_size().unwrap()));
    }
}
