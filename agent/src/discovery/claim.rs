//! The names and ports that only one listener can have.

use std::fmt;

use crate::config::ListenerConfig;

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

impl Claim {
    /// The claims of a listener.
    pub fn of(config: &ListenerConfig) -> Vec<Claim> {
        Claim::all(&config.endpoint_id, &config.hosts, config.remote_port.parse().ok(), config.udp)
    }

    pub(crate) fn all(endpoint: &str, hosts: &[String], port: Option<u16>, udp: bool) -> Vec<Claim> {
        let hosts = hosts.iter().map(|host| Claim::Host(host.trim_end_matches('.').to_lowercase()));
        let port = port.filter(|port| *port != 0).map(if udp { Claim::UdpPort } else { Claim::TcpPort });
        [Claim::Endpoint(endpoint.to_ascii_lowercase())].into_iter().chain(hosts).chain(port).collect()
    }

    /// The wildcards that would lose traffic to this claim.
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
