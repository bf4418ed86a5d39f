//! Public TCP and UDP ports: `proxy.ports`.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use piko_units::{BindAddr, HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Ports that every node opens for endpoints, from `proxy.endpoints.NAME.port` or at an agent's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PublicPortsConfig {
    /// IP address that the ports listen on. Default: that of `proxy.bind_addr`.
    pub bind_ip: String,
    /// Ports that agents may request, such as `15000-15999`. Empty: none.
    #[serde(deserialize_with = "piko_units::text_or_number")]
    pub range: String,
    /// Maximum open connections of each TCP port. All ports together also stay within their share of the file
    /// descriptor limit.
    pub max_connections: u32,
    /// Time after which a UDP flow without datagrams in either direction ends.
    pub udp_idle_timeout: HumanDuration,
    /// Maximum flows of each UDP port. At the limit, a new flow replaces the longest idle one.
    pub udp_max_flows: u32,
}

impl Default for PublicPortsConfig {
    fn default() -> Self {
        PublicPortsConfig {
            bind_ip: String::new(),
            range: String::new(),
            max_connections: 10_000,
            udp_idle_timeout: HumanDuration::secs(60),
            udp_max_flows: 1_000,
        }
    }
}

impl PublicPortsConfig {
    /// The ports that agents may request. `None` if there are none, or if `range` is invalid.
    pub(crate) fn range(&self) -> Option<RangeInclusive<u16>> {
        let (first, last) = self.range.split_once('-').unwrap_or((&self.range, &self.range));
        Some(first.trim().parse().ok()?..=last.trim().parse().ok()?)
            .filter(|range| *range.start() > 0 && !range.is_empty())
    }

    /// The address to bind for a port. `proxy` is `proxy.bind_addr`.
    pub(crate) fn addr(&self, proxy: &BindAddr, port: u16) -> SocketAddr {
        SocketAddr::new(self.bind_ip.parse().unwrap_or_else(|_| proxy.socket().ip()), port)
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        if !self.bind_ip.is_empty() && self.bind_ip.parse::<IpAddr>().is_err() {
            return Err(Invalid::new("proxy.ports.bind_ip", "must be an IP address, such as 0.0.0.0"));
        }
        if !self.range.is_empty() && self.range().is_none() {
            return Err(Invalid::new("proxy.ports.range", "must be a range of ports, such as 15000-15999"));
        }
        let limits = [
            ("max_connections", self.max_connections == 0),
            ("udp_idle_timeout", self.udp_idle_timeout.get().is_zero()),
            ("udp_max_flows", self.udp_max_flows == 0),
        ];
        match limits.into_iter().find(|(_, is_zero)| *is_zero) {
            Some((key, _)) => Err(Invalid::new(format!("proxy.ports.{key}"), "must be more than 0")),
            None => Ok(()),
        }
    }
}
