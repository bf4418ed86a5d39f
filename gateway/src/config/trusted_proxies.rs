//! `proxy.trusted_proxies`: the peers that may report a client's address.

use std::net::IpAddr;
use std::sync::Arc;

use piko_policy::Networks;
use piko_units::Invalid;

/// Loopback, private, link-local, carrier-grade NAT and unique local networks (RFC 1918, 3927, 6598, 4193, 4291).
pub(super) const TRUSTED: [&str; 9] = [
    "127.0.0.0/8",
    "::1/128",
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "169.254.0.0/16",
    "fe80::/10",
    "100.64.0.0/10",
    "fc00::/7",
];

/// The proxies trusted to report a client's address: `proxy.trusted_proxies`.
#[derive(Debug, Clone, Default)]
pub struct TrustedProxies(Arc<Networks>);

impl TrustedProxies {
    /// Parses networks such as `10.0.0.0/8` and single addresses.
    ///
    /// # Errors
    /// Returns an error that names the invalid entry.
    pub fn parse(networks: &[String]) -> Result<TrustedProxies, Invalid> {
        let networks =
            Networks::parse(networks).map_err(|message| Invalid::new("proxy.trusted_proxies", message))?;
        Ok(TrustedProxies(Arc::new(networks)))
    }

    /// Whether `ip` is trusted. IPv4-mapped addresses (`::ffff:10.0.0.1`) are matched as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.contains(ip)
    }
}
