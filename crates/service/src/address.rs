//! The socket address of a service.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The socket address of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// A host and a port.
    Tcp {
        /// A host name or an IP address, without brackets.
        host: String,
        /// The TCP port.
        port: u16,
    },
    /// A Unix socket path.
    Unix(PathBuf),
}

impl From<SocketAddr> for Address {
    fn from(addr: SocketAddr) -> Address {
        Address::Tcp { host: addr.ip().to_string(), port: addr.port() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp { host, port } => write!(f, "{}:{port}", bracketed(host)),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// Formats a host as it is written before a port, which puts an IPv6 address in brackets.
pub fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}
