//! Per-port connection limits: `*.connections`.

use piko_units::Invalid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Connection limits of a port.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectionsConfig {
    /// Maximum concurrent connections. At the limit, the longest-idle connection is closed to admit a new one. 0:
    /// derived from the process's file descriptor limit.
    pub max: u32,
    /// Fraction of `max` that one public address (IPv6: one /64) may use, from 0.01 to 1. Loopback and private
    /// addresses are exempt. Set to 1 behind a load balancer with a public address.
    pub address_share: f64,
}

impl Default for ConnectionsConfig {
    fn default() -> Self {
        ConnectionsConfig { max: 0, address_share: 0.25 }
    }
}

impl ConnectionsConfig {
    pub(super) fn validate(&self, key: &str) -> Result<(), Invalid> {
        if !(0.01..=1.0).contains(&self.address_share) {
            let message = format!("is {}; it must be from 0.01 to 1", self.address_share);
            return Err(Invalid::new(format!("{key}.address_share"), message));
        }
        Ok(())
    }
}
