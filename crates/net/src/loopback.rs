//! Options of a TCP connection to a service on this machine. Linux's defaults are made for networks, and slow loopback down.
//! These functions do nothing to other connections, or on other systems.

use socket2::SockRef;
use tokio::net::TcpStream;

/// A receive buffer of this many bytes has grown at least once: Linux starts with 128 KiB.
const GROWN: usize = 256 << 10;
/// The receive buffer that [`cap_receive_buffer`] asks for, bytes. Linux doubles it, which makes room for three of an agent's reads.
/// With a third of it, downloads measured slower than before.
const BUFFER: usize = 384 << 10;

fn applies(socket: &TcpStream) -> bool {
    cfg!(target_os = "linux") && socket.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Switches the connection to Reno congestion control, which needs no privileges. BBR, the default of some systems, paces
/// packets with timers: uploads measured 6 to 10 % slower with it.
pub fn send_unpaced(socket: &TcpStream) {
    if applies(socket) {
        // Without it, the connection works all the same.
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(socket).set_tcp_congestion(b"reno");
    }
}

/// Stops the growth of the receive buffer, and with it that of the window. Returns false if it is too early for that: call it
/// again after the next large read.
///
/// Linux lets both grow to 10 MiB and more, and a quick service keeps them full. Bytes then wait until they have left the
/// processor's cache, and a download that stalls holds all of that memory.
///
/// The window keeps about the size that it has at this call. So this waits until the buffer has grown once: the initial
/// window holds about one loopback packet of 64 KiB.
pub fn cap_receive_buffer(socket: &TcpStream) -> bool {
    if !applies(socket) {
        return true;
    }
    let socket = SockRef::from(socket);
    if socket.recv_buffer_size().is_ok_and(|size| size < GROWN) {
        return false;
    }
    // Without it, the connection works all the same.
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
        // `net.core.rmem_max` may allow less than was asked for.
        assert!((GROWN + 1..=2 * BUFFER).contains(&socket.recv_buffer_size().unwrap()));
    }
}
