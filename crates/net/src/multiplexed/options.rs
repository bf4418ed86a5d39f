//! Congestion control and retransmission.

use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;

/// Applies `tunnel.congestion_control` to a connection. Call it once the connection is established, since the algorithm
/// configured for its route would override an earlier choice.
///
/// Loss-based algorithms take random loss for congestion, and all streams of the connection share one window. `auto`
/// leaves loopback alone, where pacing only costs time.
pub fn set_congestion_control(socket: &TcpStream, setting: &str) {
    let is_loopback = || socket.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
    let name = match setting {
        "system" => return,
        "auto" if is_loopback() => return,
        "auto" => "bbr",
        name => name,
    };
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(socket).set_tcp_congestion(name.as_bytes());
    if setting != "auto" && congestion_control(socket).as_deref() != Some(name) {
        static WARNING: std::sync::Once = std::sync::Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                "tunnel.congestion_control: {name} is not available, so the system's default applies; see \
                 `sysctl net.ipv4.tcp_allowed_congestion_control`"
            );
        });
    }
}

/// The algorithm with which this end sends, if the system reports it.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn congestion_control(socket: &TcpStream) -> Option<String> {
    #[cfg(target_os = "linux")]
    if let Ok(name) = SockRef::from(socket).tcp_congestion() {
        return Some(String::from_utf8_lossy(&name).trim_end_matches('\0').to_owned());
    }
    None
}

/// Keeps the connection through an outage of this length, and makes it recover soon after. The caller must detect a dead
/// peer, since TCP keepalive would only add to the idle traffic.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn outlast(socket: &TcpStream, outage: Duration) {
    let options = SockRef::from(socket);
    let _ = options.set_keepalive(false);
    // More frequent retransmissions would reach the kernel's retry limit sooner, so they need the user timeout.
    #[cfg(target_os = "linux")]
    if options.set_tcp_user_timeout(Some(outage)).is_ok() {
        let _ = nix::sys::socket::setsockopt(socket, linux::MaxRto, &linux::MAX_RTO_MS);
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use nix::libc;
    use nix::sys::socket::sockopt::SetUsize;

    /// The cap on the retransmission timeout, which otherwise doubles up to two minutes, so that the pause after an
    /// outage can be as long as the outage. A lower cap would retransmit needlessly on lines with deep buffers.
    pub(super) const MAX_RTO_MS: usize = 4_000;
    /// The socket option for that cap, which Linux has had since 6.15.
    const TCP_RTO_MAX_MS: libc::c_int = 44;

    #[derive(Clone)]
    pub(super) struct MaxRto;

    nix::setsockopt_impl!(MaxRto, libc::IPPROTO_TCP, TCP_RTO_MAX_MS, usize, SetUsize);
}
