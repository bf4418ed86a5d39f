//! Addresses that a node advertises to others.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::LazyLock;

/// Returns the address to advertise: the configured one, with the bound port if its port is 0 or missing. If none is
/// configured, returns the bound address, or this machine's address when bound to all interfaces.
pub fn advertised(configured: &str, bound: SocketAddr) -> String {
    // Checked first, because the colons of an IPv6 address are not port separators.
    if let Ok(ip) = configured.trim_matches(['[', ']']).parse::<IpAddr>() {
        return SocketAddr::new(ip, bound.port()).to_string();
    }
    if !configured.is_empty() {
        return match configured.rsplit_once(':') {
            Some((host, "0" | "")) => format!("{host}:{}", bound.port()),
            Some((_, port)) if port.parse::<u16>().is_ok() => configured.to_owned(),
            _ => format!("{configured}:{}", bound.port()),
        };
    }
    if !bound.ip().is_unspecified() {
        return bound.to_string();
    }
    SocketAddr::new(machine_ip(bound.is_ipv6()), bound.port()).to_string()
}

/// This machine's most likely reachable address: the source address of the default route or, on an isolated network,
/// the first private address. Uses IPv6 only if there is no IPv4 address and the port listens on IPv6.
fn machine_ip(by_ipv6: bool) -> IpAddr {
    static IPV4: LazyLock<Option<IpAddr>> = LazyLock::new(|| {
        let private = || Some(getifs::private_ipv4_addrs().ok()?.first()?.addr().into());
        source_ip("0.0.0.0:0", "10.255.255.255:1").or_else(private)
    });
    static IPV6: LazyLock<Option<IpAddr>> = LazyLock::new(|| {
        let private = || Some(getifs::private_ipv6_addrs().ok()?.first()?.addr().into());
        source_ip("[::]:0", "[2001:db8::1]:1").or_else(private)
    });
    static NONE: LazyLock<IpAddr> = LazyLock::new(|| {
        tracing::warn!("no network address found: advertising 127.0.0.1, which only this machine reaches");
        IpAddr::from([127, 0, 0, 1])
    });
    if let Some(ip) = *IPV4 {
        return ip;
    }
    if by_ipv6 && let Some(ip) = *IPV6 {
        return ip;
    }
    *NONE
}

/// Looks up the source address of a route. Connecting a UDP socket sends no packets.
fn source_ip(any: &str, destination: &str) -> Option<IpAddr> {
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(destination).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified()).then_some(ip)
}
