//! The names and ports that only one listener can have.

use std::collections::BTreeMap;
use std::fmt;

use super::listener::ListenerConfig;

/// An endpoint, a host or a public port, in a form that is equal for all its spellings.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Claim {
    /// An endpoint. A host reaches it in any case.
    Endpoint(String),
    /// A host name, or a wildcard.
    Host(String),
    /// A public TCP port.
    TcpPort(u16),
    /// A public UDP port.
    UdpPort(u16),
}

/// The claimed hosts below a listener's wildcards, and whether each is its own. A node routes a host to the wildcard
/// while its owner is not registered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostOwners(pub(crate) BTreeMap<Claim, bool>);

impl HostOwners {
    /// Whether the most specific claim to a request's `Host` is that of another object.
    pub(crate) fn is_foreign<'a>(&self, host: impl FnOnce() -> Option<&'a str>) -> bool {
        // Longer names are not hosts (RFC 1035, section 2.3.4), and have many wildcards.
        const MAX_NAME: usize = 255;
        if self.0.len() < 2 {
            return false;
        }
        let name = host().and_then(|host| host.split(':').next()).unwrap_or_default();
        let host = Claim::host(name);
        name.len() > MAX_NAME
            || [&host].into_iter().chain(&host.wildcards()).find_map(|claim| self.0.get(claim))
                == Some(&false)
    }
}

impl Claim {
    /// Returns the claims of a listener, for the names that it has set.
    pub fn of(config: &ListenerConfig) -> Vec<Claim> {
        Claim::all(&config.endpoint_id, &config.hosts, config.remote_port.parse().ok(), config.udp)
    }

    pub(crate) fn all(endpoint: &str, hosts: &[String], port: Option<u16>, udp: bool) -> Vec<Claim> {
        let hosts = hosts.iter().map(|host| Claim::host(host));
        let port = port.filter(|port| *port != 0).map(if udp { Claim::UdpPort } else { Claim::TcpPort });
        let endpoint = (!endpoint.is_empty()).then(|| Claim::Endpoint(endpoint.to_ascii_lowercase()));
        endpoint.into_iter().chain(hosts).chain(port).collect()
    }

    pub(crate) fn host(name: &str) -> Claim {
        Claim::Host(name.trim_end_matches('.').to_lowercase())
    }

    /// Returns the wildcards that would lose traffic to this claim.
    pub fn wildcards(&self) -> Vec<Claim> {
        let (name, kind): (_, fn(String) -> Claim) = match self {
            Claim::Endpoint(name) => (name, Claim::Endpoint),
            Claim::Host(name) => (name, Claim::Host),
            Claim::TcpPort(_) | Claim::UdpPort(_) => return Vec::new(),
        };
        let name = name.trim_start_matches("*.");
        name.match_indices('.').map(|(at, _)| kind(format!("*{}", &name[at..]))).collect()
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Endpoint(name) => write!(f, "endpoint {name}"),
            Claim::Host(name) => write!(f, "host {name}"),
            Claim::TcpPort(port) => write!(f, "TCP port {port}"),
            Claim::UdpPort(port) => write!(f, "UDP port {port}"),
        }
    }
}
