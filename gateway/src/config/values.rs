//! Value types specific to the node configuration: trusted proxy networks and domains.

use std::net::IpAddr;
use std::sync::Arc;

use piko_policy::{Networks, normal_domain};
use piko_units::{BindAddr, Invalid};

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

/// Validates a domain.
///
/// # Errors
/// Returns an error for a URL, a port, whitespace or a misplaced `*`.
pub(super) fn check_domain(key: &str, domain: &str) -> Result<(), Invalid> {
    let normal = normal_domain(domain);
    let label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if normal.split('.').all(label) {
        return Ok(());
    }
    Err(Invalid::new(key, format!("{domain:?} is not a valid domain; expected a value like example.com")))
}

/// Parses a default `bind_addr`.
pub(super) fn bind(addr: &str) -> BindAddr {
    addr.parse().expect("a constant address is valid")
}
