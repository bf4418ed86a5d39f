//! The `proxies` section of a forwarder.

use std::path::PathBuf;

use piko_service::Address;
use piko_units::{Invalid, text_or_number};
use piko_wire::EndpointKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::address::{Protocol, ServiceAddr, parse_addr};
use super::local_addr::LocalAddr;

/// A local SOCKS5 and HTTP proxy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ProxyPortConfig {
    /// Listen address, as for a port, or `unix:/run/piko.sock` for a socket that only this user can open.
    #[serde(deserialize_with = "text_or_number")]
    #[schemars(extend("type" = ["string", "integer"]))]
    pub addr: String,
    /// The endpoint whose `destinations` clients reach. If unset, a client's user name is the endpoint, and its
    /// password the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint_id: Option<String>,
}

/// Where a proxy listens.
pub(crate) enum ProxyAddr {
    Tcp(LocalAddr),
    Unix(#[cfg_attr(not(unix), expect(dead_code, reason = "only Unix can bind the path"))] PathBuf),
}

impl ProxyAddr {
    /// Whether only programs on this machine can connect.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            ProxyAddr::Tcp(local) => local.addr.socket().ip().is_loopback(),
            ProxyAddr::Unix(_) => true,
        }
    }
}

impl ProxyPortConfig {
    /// Creates a proxy that listens on `addr`. Without an `endpoint_id`, each client names its endpoint.
    pub fn new(addr: impl Into<String>, endpoint_id: Option<String>) -> Self {
        ProxyPortConfig { addr: addr.into(), endpoint_id }
    }

    /// Validates the proxy at position `i`.
    pub(crate) fn resolve(&self, i: usize) -> Result<(ProxyAddr, Option<EndpointKey>), Invalid> {
        let key = format!("proxies[{i}].addr");
        let addr = match parse_addr(&self.addr, Protocol::Tcp) {
            Ok(ServiceAddr::Tcp(Address::Unix(path))) => ProxyAddr::Unix(path),
            Err(e) if self.addr.starts_with("unix:") => return Err(Invalid::new(key, e.to_string())),
            _ => ProxyAddr::Tcp(LocalAddr::parse(&key, &self.addr)?),
        };
        let endpoint = self.endpoint_id.as_ref().map(|id| {
            id.parse().map_err(|e| Invalid::new(format!("proxies[{i}].endpoint_id"), format!("{id:?}: {e}")))
        });
        Ok((addr, endpoint.transpose()?))
    }

    pub(super) fn warning(&self, i: usize) -> Option<String> {
        let (addr, Some(endpoint)) = self.resolve(i).ok()? else { return None };
        (!addr.is_local()).then(|| {
            format!(
                "proxies[{i}].addr: whoever can connect to {} reaches the destinations of {endpoint}; omit the endpoint \
                 to make each client send a token",
                self.addr
            )
        })
    }
}
