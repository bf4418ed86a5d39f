//! Connection limits for the node's TCP ports, derived from the configuration and the file descriptor limit.

use std::sync::Arc;

use piko_net::fd_limit;
use piko_net::fd_limit::Shares;
use piko_net::tls::ServerTls;
use piko_net::{Counts, LimiterConfig, Port, Rejections};
use tracing::{info, warn};

use crate::config::{Config, ConnectionsConfig};
use crate::ingress::ClientDescriptors;
use crate::metrics::PortCounts;
use crate::runtime::tls::NodeTls;

/// Extra admin connections reserved for `/health`, `/ready` and `/metrics`.
const PROBES: usize = 16;

/// HTTP/1.1 responses for rejected connections, in the node's usual error format.
const REJECTIONS: Rejections = Rejections {
    full: b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nContent-Length: 63\r\n\
            x-piko-error: too_many_connections\r\nRetry-After: 1\r\nConnection: close\r\n\r\n\
            {\"error\":\"too many connections\",\"code\":\"too_many_connections\"}\n",
    share: b"HTTP/1.1 429 Too Many Requests\r\nContent-Type: application/json\r\nContent-Length: 74\r\n\
             x-piko-error: too_many_connections_of_address\r\nRetry-After: 10\r\nConnection: close\r\n\r\n\
             {\"error\":\"too many connections\",\"code\":\"too_many_connections_of_address\"}\n",
};

/// The node's TCP ports, each with a connection limiter.
pub(crate) struct Ports {
    pub(crate) proxy: ClientDescriptors,
    pub(crate) upstream: Port,
    pub(crate) admin: Port,
    pub(crate) peer: Port,
}

impl Ports {
    /// Raises the file descriptor limit and divides it among the ports.
    pub(crate) fn new(config: &Config, counts: &PortCounts, tls: &NodeTls) -> Ports {
        let allowed = fd_limit::raise();
        let proxy = config.proxy.connections;
        let upstream = config.upstream.connections;
        let admin = config.admin.connections;
        let peer = config.cluster.peer.connections;
        let max = |config: ConnectionsConfig| config.max as usize;
        let wanted =
            Shares { proxy: max(proxy), upstream: max(upstream), admin: max(admin), peer: max(peer) };
        let shares = fd_limit::share(allowed, wanted);
        let clients = fd_limit::share_clients(allowed, wanted);
        log_shares(allowed, wanted, shares);

        let port = |counts: &Arc<Counts>, config: ConnectionsConfig, max, reserve, rejections| {
            let limits = LimiterConfig { max, address_share: config.address_share, reserve };
            Port::new(limits, counts.clone(), rejections)
        };
        let proxy = port(&counts.proxy, proxy, shares.proxy, 0, rejections(tls.proxy.as_ref()));
        Ports {
            proxy: ClientDescriptors::new(proxy, shares.proxy, clients),
            upstream: port(&counts.upstream, upstream, shares.upstream, 0, rejections(tls.upstream.as_ref())),
            admin: port(&counts.admin, admin, shares.admin, PROBES, rejections(tls.admin.as_ref())),
            peer: port(&counts.peer, peer, shares.peer, 0, Rejections::default()),
        }
    }
}

/// Returns an HTTP port's responses to rejected connections. A TLS port cannot send a response before the handshake, so
/// it just closes them.
fn rejections(tls: Option<&ServerTls>) -> Rejections {
    if tls.is_some() { Rejections::default() } else { REJECTIONS }
}

/// Logs how the `allowed` file descriptors are divided, and warns about each port that gets fewer than it wants.
fn log_shares(allowed: usize, wanted: Shares, shares: Shares) {
    for (port, configured, effective) in [
        ("proxy", wanted.proxy, shares.proxy),
        ("upstream", wanted.upstream, shares.upstream),
        ("admin", wanted.admin, shares.admin),
        ("cluster.peer", wanted.peer, shares.peer),
    ] {
        if effective < configured {
            warn!(
                configured,
                effective,
                descriptors = allowed,
                "{port}.connections.max exceeds the port's share of the file descriptor limit: lower it, or \
                 raise the hard limit (ulimit -Hn, LimitNOFILE=)"
            );
        }
    }
    if fd_limit::is_low(allowed) {
        warn!(
            descriptors = allowed,
            proxy = shares.proxy,
            upstream = shares.upstream,
            admin = shares.admin,
            peer = shares.peer,
            "low file descriptor limit restricts connections on each port: raise the hard limit \
             (ulimit -Hn, LimitNOFILE=)"
        );
    } else {
        info!(descriptors = allowed, proxy = shares.proxy, upstream = shares.upstream, "connection limits");
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn rejections_are_valid_http_responses() {
        for response in [REJECTIONS.full, REJECTIONS.share] {
            let text = std::str::from_utf8(response).unwrap();
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{text}");
            let json: serde_json::Value = serde_json::from_str(body).unwrap();
            assert!(
                head.contains(&format!("x-piko-error: {}\r\n", json["code"].as_str().unwrap())),
                "{text}"
            );
        }
    }
}
