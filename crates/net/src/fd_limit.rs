//! The file descriptor limit and its division among a node's ports, so that a flood on one cannot starve the others.

#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Upper bound on the file descriptors to plan for, whatever the system allows.
const MAX_FDS: usize = 1 << 20;
/// File descriptors reserved for uses other than accepted connections: runtimes, files, gossip and dials to other
/// nodes.
const RESERVED: usize = 128;
/// A limit below this is easily exhausted by a flood and triggers a warning.
const LOW: usize = 4096;

/// File descriptors allotted to each port's connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shares {
    /// The admin port's share. Health probes and operators need few, and are allotted first.
    pub admin: usize,
    /// The peer port's share, for a few links from each other node.
    pub peer: usize,
    /// The upstream port's share, for agents, which open up to one connection for each lane.
    pub upstream: usize,
    /// The proxy port's share, which is the remainder.
    pub proxy: usize,
}

/// The clients' file descriptors, divided between the proxy port and public ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientShares {
    /// Connections to the proxy port.
    pub proxy: usize,
    /// The sockets of public ports.
    pub ports: usize,
    /// Connections to all public TCP ports together.
    pub connections: usize,
}

/// Raises the soft file descriptor limit to the hard limit and returns the resulting limit. If the system refuses, the
/// limit is unchanged.
pub fn raise() -> usize {
    raise_limit()
        .and_then(|allowed| usize::try_from(allowed).ok())
        .map_or(MAX_FDS, |allowed| allowed.min(MAX_FDS))
}

#[cfg(unix)]
fn raise_limit() -> Option<u64> {
    let max = hard_limit();
    match setrlimit(Resource::Nofile, Rlimit { current: max, maximum: max }) {
        Ok(()) => max,
        Err(_) => limit(),
    }
}

/// Windows has no such limit.
#[cfg(not(unix))]
fn raise_limit() -> Option<u64> {
    None
}

/// The number of open file descriptors, or `None` if the system does not report it.
pub fn open() -> Option<u64> {
    let open = std::fs::read_dir("/proc/self/fd").ok()?.count();
    // Exclude the one used to read this directory.
    Some(open.saturating_sub(1) as u64)
}

/// The soft file descriptor limit, or `None` if unlimited.
#[cfg(unix)]
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// The soft file descriptor limit, or `None` if unlimited.
#[cfg(not(unix))]
pub fn limit() -> Option<u64> {
    None
}

/// The hard file descriptor limit, or `None` if unlimited. See [`raise`].
#[cfg(unix)]
pub fn hard_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).maximum
}

/// The hard file descriptor limit, or `None` if unlimited. See [`raise`].
#[cfg(not(unix))]
pub fn hard_limit() -> Option<u64> {
    None
}

/// Whether the error means that the process or the system is out of file descriptors.
#[cfg(unix)]
pub fn is_exhausted(error: &std::io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Whether the error means that the process or the system is out of file descriptors.
#[cfg(not(unix))]
pub fn is_exhausted(_: &std::io::Error) -> bool {
    false
}

/// Whether the limit is low enough that the operator should raise it.
pub fn is_low(allowed: usize) -> bool {
    allowed < LOW
}

/// Divides `allowed` file descriptors among the ports. Nonzero values in `wanted` override the defaults. If there are
/// too few, the proxy port gets less, because the other ports must keep working during a client flood.
pub fn share(allowed: usize, wanted: Shares) -> Shares {
    // With a very low limit, reserve half.
    let free = allowed - RESERVED.min(allowed / 2);
    // A configured share of the admin or the peer port is capped at a quarter.
    let configured_or =
        |wanted: usize, default: usize| if wanted == 0 { default } else { wanted.min(free / 4) };
    let admin = configured_or(wanted.admin, (free / 8).min(256));
    let peer = configured_or(wanted.peer, (free / 8).min(4096));

    // A node may be meant for many idle agents. A setting that would leave clients less than a sixteenth was chosen for
    // a higher limit, and gets the default.
    let fits = (1..=free - admin - peer - free / 16).contains(&wanted.upstream);
    let upstream = if fits { wanted.upstream } else { free / 4 };

    let left = free - admin - peer - upstream;
    let proxy = if wanted.proxy == 0 { left } else { wanted.proxy.min(left) };
    Shares { admin, peer, upstream, proxy }
}

/// Divides what [`share`] leaves to clients between the proxy port and the public ports. The public ports get half, or
/// what a configured limit of the proxy port leaves, but at least an eighth.
pub fn share_clients(allowed: usize, wanted: Shares) -> ClientShares {
    let clients = share(allowed, Shares { proxy: 0, ..wanted }).proxy;
    let proxy = if wanted.proxy == 0 { clients / 2 } else { wanted.proxy.min(clients - clients / 8) };
    let ports = (clients - proxy) / 4;
    ClientShares { proxy, ports, connections: clients - proxy - ports }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn no_flood_on_one_port_takes_the_descriptors_of_another() {
        for allowed in [64, 256, 1000, 1024, 65_536, MAX_FDS] {
            let Shares { admin, peer, upstream, proxy } = share(allowed, Shares::default());
            assert!(admin + peer + upstream + proxy <= allowed - (allowed / 2).min(RESERVED), "of {allowed}");
            assert!(admin >= 4 && peer >= 4 && upstream >= 8 && proxy >= 8, "of {allowed}");
            assert!(proxy >= upstream, "of {allowed}: clients outnumber agents");
        }
    }

    #[test]
    fn configured_shares_apply_and_clients_get_the_rest() {
        let wanted = Shares { admin: 10, peer: 0, upstream: 100_000, proxy: 100_000 };
        let shares = share(1128, wanted);
        assert_eq!(shares, Shares { admin: 10, peer: 125, upstream: 250, proxy: 615 });
        let many_agents = share(1128, Shares { upstream: 800, ..wanted });
        assert_eq!(many_agents, Shares { admin: 10, peer: 125, upstream: 800, proxy: 65 });
    }

    #[test]
    fn public_ports_get_a_part_of_the_clients_share() {
        let shares = |proxy| share_clients(512, Shares { proxy, ..Shares::default() });
        assert_eq!(shares(0), ClientShares { proxy: 96, ports: 24, connections: 72 });
        assert_eq!(shares(32), ClientShares { proxy: 32, ports: 40, connections: 120 });
        assert_eq!(shares(9_000), ClientShares { proxy: 168, ports: 6, connections: 18 });
    }

    #[test]
    fn open_counts_open_files() {
        // Other tests in this process open and close files concurrently.
        let files: Vec<_> = (0..200).map(|_| std::fs::File::open("/dev/null").unwrap()).collect();
        let with = open().unwrap();
        drop(files);
        assert!((with.saturating_sub(400)..with - 100).contains(&open().unwrap()));
    }

    #[test]
    fn the_soft_limit_becomes_the_hard_one() {
        let allowed = raise();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
        assert!(allowed >= 64);
        assert_eq!(super::limit(), limit.current);
    }
}
