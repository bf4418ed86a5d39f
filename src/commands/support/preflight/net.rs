//! Checks of the ports and host names that a configuration refers to.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};

use piko_units::BindAddr;

use super::finding::Finding;

/// Finds conflicting bind addresses.
pub(super) fn conflicts(ports: &[(String, BindAddr, bool)]) -> Vec<Finding> {
    // The first entry for each address, and for each port on any address (`None`).
    let mut first: HashMap<(u16, Option<IpAddr>), usize> = HashMap::new();
    let mut all = Vec::new();
    for (i, (key, addr, _)) in ports.iter().enumerate().filter(|(_, (_, addr, _))| addr.socket().port() != 0)
    {
        let ip = addr.socket().ip();
        let port = addr.socket().port();
        let wildcards = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let overlapping = wildcards.map(Some).into_iter().chain([Some(ip).filter(|ip| !ip.is_unspecified())]);
        if let Some(earlier) = overlapping.filter_map(|ip| first.get(&(port, ip))).min() {
            let (other, other_addr, _) = &ports[*earlier];
            let message = format!("{addr} conflicts with {other} ({other_addr}): use a different port");
            all.push(Finding::new(key, message).anywhere());
        }
        for ip in [Some(ip), None] {
            first.entry((port, ip)).or_insert(i);
        }
    }
    all
}

/// Checks that `addr` can be bound.
pub(super) fn free(key: &str, addr: &BindAddr, udp: bool) -> Option<Finding> {
    let socket = addr.socket();
    let tcp = TcpListener::bind(socket).map(drop);
    let opened = tcp.and_then(|()| if udp { UdpSocket::bind(socket).map(drop) } else { Ok(()) });
    opened.err().map(|e| Finding::new(key, format!("cannot listen on {addr}: {e}")))
}

/// Checks that `addr` can be bound for UDP.
pub(super) fn free_udp(key: &str, addr: SocketAddr) -> Option<Finding> {
    UdpSocket::bind(addr).err().map(|e| Finding::new(key, format!("cannot listen on {addr} (UDP): {e}")))
}

/// Checks that `host` resolves.
pub(super) fn resolves(key: &str, host: &str) -> Option<Finding> {
    let bare = host.trim_matches(['[', ']']);
    if bare.parse::<IpAddr>().is_ok() {
        return None;
    }
    let with_port = match host.rsplit_once(':') {
        Some((_, port)) if port.parse::<u16>().is_ok() => host.to_owned(),
        _ => format!("{host}:1"),
    };
    let found = with_port.to_socket_addrs().map(|mut addresses| addresses.next());
    let name = with_port.rsplit_once(':').map_or(host, |(name, _)| name);
    match found {
        Ok(Some(_)) => None,
        Ok(None) => Some(Finding::new(key, format!("{name} has no address")).harmless()),
        // Harmless, since nodes and agents retry and the name may resolve later.
        Err(e) => Some(Finding::new(key, format!("{name} has no address: {e}")).harmless()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn detects_conflicting_and_busy_ports() {
        let port = |key: &str, addr: &str| (key.to_owned(), addr.parse::<BindAddr>().unwrap(), false);
        let ports = [port("a", ":8000"), port("b", "127.0.0.1:8000"), port("c", ":0"), port("d", ":0")];
        let all = conflicts(&ports);
        assert_eq!(all.len(), 1, "{all:?}");
        assert!(all[0].key == "b" && all[0].message.contains("conflicts with a (:8000)"), "{all:?}");
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = held.local_addr().unwrap().to_string().parse::<BindAddr>().unwrap();
        assert!(free("x", &addr, false).unwrap().message.contains("in use"));
        drop(held);
        assert_eq!(free("x", &addr, true), None);
    }

    #[test]
    fn detects_unresolvable_names() {
        for known in ["localhost", "localhost:80", "127.0.0.1", "[::1]:80", "::1", "10.0.0.1:1"] {
            assert_eq!(resolves("x", known), None, "{known}");
        }
        assert!(
            resolves("x", "no-such-name.invalid:1").unwrap().message.contains("no-such-name.invalid has no")
        );
    }
}
