//! Detection of a forwarder that would dial itself, where one connection opens others until no descriptor is left.

use std::net::{SocketAddr, UdpSocket};

use piko_service::io::dns;
use piko_units::Invalid;
use tracing::warn;

use crate::config::{ForwardConfig, LocalAddr};
use crate::dial::cluster::Cluster;

/// Bypasses a proxy from the environment that is one of the forwarder's own ports. Any other loop is an error.
pub(super) async fn prevent(cluster: &mut Cluster, config: &ForwardConfig) -> Result<(), Invalid> {
    while is_own(cluster.first_hop(), config).await {
        let is_configured = !config.connect.proxy_url.is_empty();
        if is_configured || !cluster.bypass_proxy() {
            let key = if is_configured { "connect.proxy_url" } else { "connect.url" };
            return Err(Invalid::new(
                key,
                "is this forwarder's own address; change it, or listen on another port",
            ));
        }
        warn!("the proxy in the environment is this forwarder itself; connecting directly");
    }
    Ok(())
}

/// Whether a connection to this host and port would reach the forwarder itself.
async fn is_own((host, port): (&str, u16), config: &ForwardConfig) -> bool {
    let own = listeners_on(port, config);
    if own.is_empty() {
        return false;
    }
    let found = dns::lookup(host, port).await.unwrap_or_default();
    found.into_iter().any(|addr| own.iter().any(|local| accepts(local, addr)))
}

fn listeners_on(port: u16, config: &ForwardConfig) -> Vec<LocalAddr> {
    let tcp = config.ports.iter().filter(|port| !port.udp).map(|port| &port.addr);
    tcp.chain(config.proxies.iter().map(|proxy| &proxy.addr))
        .filter_map(|addr| LocalAddr::parse("addr", addr).ok())
        .filter(|local| local.addr.socket().port() == port)
        .collect()
}

/// Whether a socket that listens on `local` receives the connections to `addr`, given that their ports are equal.
fn accepts(local: &LocalAddr, addr: SocketAddr) -> bool {
    let own = local.addr.socket().ip();
    let ip = addr.ip().to_canonical();
    own == ip
        || own.is_loopback() && ip.is_unspecified()
        || local.is_localhost && ip.is_ipv6() && ip.is_loopback()
        // Only this machine's addresses can be bound.
        || own.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok()
}
