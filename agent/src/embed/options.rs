//! The settings of a listener that is added at run time.

use std::time::Duration;

use piko_units::{HumanDuration, Invalid};

use crate::config::{AgentConfig, ListenerConfig, Protocol, ResolvedListener};

/// The name of a listener in errors.
const KEY: &str = "listener";

/// An endpoint and how to register it. A string converts to an HTTP listener with default settings.
///
/// For settings without a method here, such as `logins` or `basic_auth`, convert a [`ListenerConfig`]. Its `addr` is
/// ignored.
#[derive(Debug, Clone)]
#[must_use]
pub struct ListenOptions {
    config: ListenerConfig,
    /// Whether `allow_ips` was called, in which case an empty list is a mistake.
    restricted: bool,
}

impl ListenOptions {
    /// Returns the options of a listener for HTTP requests and WebSockets.
    pub fn http(endpoint: impl Into<String>) -> Self {
        ListenerConfig::new(endpoint, "", Protocol::Http).into()
    }

    /// Returns the options of a listener for TCP connections.
    pub fn tcp(endpoint: impl Into<String>) -> Self {
        ListenerConfig::new(endpoint, "", Protocol::Tcp).into()
    }

    /// Sets the host names to claim, such as `shop.example.org` or `*.shop.example.org`. The token or a plugin must
    /// grant them.
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.config.hosts = hosts.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the public port to open on every node for a TCP listener, or 0 for any.
    pub fn remote_port(mut self, port: u16) -> Self {
        self.config.remote_port = if port == 0 { "auto".into() } else { port.to_string() };
        self
    }

    /// Sets the priority, from 0 (preferred) to 255. The listener gets traffic only while the endpoint has no usable
    /// upstream with a lower number.
    pub fn priority(mut self, priority: u8) -> Self {
        self.config.priority = priority;
        self
    }

    /// Sets the client addresses and CIDR ranges that may reach the listener. Nodes enforce this. An empty list is an
    /// error.
    pub fn allow_ips(mut self, ranges: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.config.allow_ips = ranges.into_iter().map(Into::into).collect();
        self.restricted = true;
        self
    }

    /// Sets the time limit for the response headers, or for connecting if the listener is for TCP. The default is 60
    /// seconds; zero disables it.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.config.timeout = Some(HumanDuration::saturating(timeout));
        self
    }

    /// Validates the settings for a service at `addr`.
    pub(super) fn resolve(self, addr: &str, defaults: &AgentConfig) -> Result<ResolvedListener, Invalid> {
        if self.restricted && self.config.allow_ips.is_empty() {
            let message = "is empty, which would allow everyone; add an item, or do not set it";
            return Err(Invalid::new(format!("{KEY}.allow_ips"), message));
        }
        defaults.resolve_listener(KEY, ListenerConfig { addr: addr.to_owned(), ..self.config })
    }

    /// Validates the settings for a service in this process.
    pub(super) fn resolve_in_process(self, defaults: &AgentConfig) -> Result<ResolvedListener, Invalid> {
        let ListenerConfig { udp, proxy_protocol, health, destinations, .. } = &self.config;
        let unsupported = [
            ("udp", *udp),
            ("proxy_protocol", proxy_protocol.is_some()),
            ("health", health.is_some()),
            ("destinations", !destinations.is_empty()),
        ];
        if let Some((name, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
            let message = "needs a service with an address; use `forward`, or remove it";
            return Err(Invalid::new(format!("{KEY}.{name}"), message));
        }
        // Nothing connects to this address. It only names the service for `host_header: service`.
        self.resolve("localhost:80", defaults)
    }
}

impl From<ListenerConfig> for ListenOptions {
    fn from(config: ListenerConfig) -> Self {
        ListenOptions { config, restricted: false }
    }
}

impl From<&str> for ListenOptions {
    fn from(endpoint: &str) -> Self {
        ListenOptions::http(endpoint)
    }
}

impl From<&String> for ListenOptions {
    fn from(endpoint: &String) -> Self {
        ListenOptions::http(endpoint)
    }
}

impl From<String> for ListenOptions {
    fn from(endpoint: String) -> Self {
        ListenOptions::http(endpoint)
    }
}
