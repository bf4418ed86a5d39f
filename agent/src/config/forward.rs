//! The configuration of `piko forward`: local ports, and the endpoints behind them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_telemetry::log::LogConfig;
use piko_units::{BindAddr, ConfigSpec, HumanDuration, Invalid, Secret, text_or_number};
use piko_wire::{DestinationAddr, EndpointId, EndpointKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::local_addr::LocalAddr;
use super::proxy_port::ProxyPortConfig;
use super::{ConnectConfig, ExtraHeaders, Transport};

/// A forwarder's configuration.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(from = "ForwardFile", into = "ForwardFile")]
#[schemars(with = "ForwardFile")]
pub struct ForwardConfig {
    /// Local ports.
    pub ports: Vec<PortConfig>,
    /// The `to` of each port that has one, by its position in `ports`: a `HOST:PORT` behind its endpoint.
    pub destinations: BTreeMap<usize, String>,
    /// Local SOCKS5 and HTTP proxies.
    pub proxies: Vec<ProxyPortConfig>,
    /// The connection to the cluster.
    pub connect: ForwardConnectConfig,
    /// Logging to stderr.
    pub log: LogConfig,
}

/// A forwarder's configuration.
// As it is written. `PortConfig` is frozen, and cannot gain `to`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
struct ForwardFile {
    /// Local ports, as `{addr, endpoint_id}`. Can only be set in the file.
    ports: Vec<PortEntry>,
    /// Local SOCKS5 and HTTP proxies, whose clients name destinations. Can only be set in the file.
    proxies: Vec<ProxyPortConfig>,
    /// The connection to the cluster.
    connect: ForwardConnectConfig,
    /// Logging to stderr.
    log: LogConfig,
}

/// A local port.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PortEntry {
    /// Listen address: `5432` or `localhost:5432` (127.0.0.1 and ::1), `127.0.0.1:5432`, or `:5432` for all addresses.
    #[serde(deserialize_with = "text_or_number")]
    #[schemars(extend("type" = ["string", "integer"]))]
    addr: String,
    /// The endpoint to forward connections to: `NAME` or `TENANT/NAME`.
    endpoint_id: String,
    /// The `HOST:PORT` to connect to, if the endpoint's listener has `destinations`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// Forward UDP datagrams instead of TCP connections.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    udp: bool,
}

impl From<ForwardFile> for ForwardConfig {
    fn from(ForwardFile { ports, proxies, connect, log }: ForwardFile) -> ForwardConfig {
        let destinations =
            ports.iter().enumerate().filter_map(|(i, port)| Some((i, port.to.clone()?))).collect();
        let port = |PortEntry { addr, endpoint_id, udp, .. }| PortConfig { addr, endpoint_id, udp };
        ForwardConfig { ports: ports.into_iter().map(port).collect(), destinations, proxies, connect, log }
    }
}

impl From<ForwardConfig> for ForwardFile {
    fn from(ForwardConfig { ports, mut destinations, proxies, connect, log }: ForwardConfig) -> ForwardFile {
        let entry = |(i, PortConfig { addr, endpoint_id, udp })| PortEntry {
            addr,
            endpoint_id,
            to: destinations.remove(&i),
            udp,
        };
        ForwardFile { ports: ports.into_iter().enumerate().map(entry).collect(), proxies, connect, log }
    }
}

/// A local port.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PortConfig {
    /// Listen address: `5432` or `localhost:5432` (127.0.0.1 and ::1), `127.0.0.1:5432`, or `:5432` for all addresses.
    #[serde(deserialize_with = "text_or_number")]
    #[schemars(extend("type" = ["string", "integer"]))]
    pub addr: String,
    /// The endpoint to forward connections to.
    pub endpoint_id: String,
    /// Forward UDP datagrams instead of TCP connections.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub udp: bool,
}

impl PortConfig {
    /// Creates a TCP port.
    pub fn new(addr: impl Into<String>, endpoint_id: impl Into<String>) -> Self {
        PortConfig { addr: addr.into(), endpoint_id: endpoint_id.into(), udp: false }
    }

    /// Validates and returns the endpoint of the port at position `i`.
    pub(crate) fn endpoint(&self, i: usize) -> Result<EndpointKey, Invalid> {
        let id = &self.endpoint_id;
        id.parse().map_err(|e| Invalid::new(format!("ports[{i}].endpoint_id"), format!("{id:?}: {e}")))
    }
}

/// A forwarder's connection to the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ForwardConnectConfig {
    /// URL of the cluster's proxy port, usually behind a load balancer. A path is used as a prefix.
    pub url: String,
    /// Bearer token.
    pub token: Secret,
    /// File that contains the token. Reread for each connection.
    pub token_file: Option<PathBuf>,
    /// Program and arguments that print a token, run without a shell before each connection.
    pub token_command: Vec<String>,
    /// The tenant whose keys verify the token, unless an endpoint is written as `TENANT/NAME`.
    pub tenant_id: String,
    /// Time limit for connecting to an endpoint.
    pub timeout: HumanDuration,
    /// Extra headers for the handshake request, such as an API key that a plugin requires: `x-api-key: KEY`.
    pub headers: ExtraHeaders,
    /// `auto` (WebSocket, else `upgrade`), `websocket` or `upgrade`. WebSocket pings keep idle connections open through
    /// load balancers; `upgrade` has no pings and less overhead.
    pub transport: Transport,
    /// Forward proxy: `http://user:password@host:3128`, `https://…`, `socks5://…`, or `socks5h://…` to let the proxy
    /// resolve names. An `https` proxy must be trusted by the system or by `tls.root_cas`. If empty, `HTTPS_PROXY` (for
    /// https), `HTTP_PROXY` (for http) or `ALL_PROXY` applies, except for hosts in `NO_PROXY`.
    pub proxy_url: Secret,
    /// TLS settings for an `https` URL.
    pub tls: ClientTlsConfig,
}

/// A validated local port.
#[derive(Debug, Clone)]
pub struct Port {
    /// The listen address.
    pub addr: BindAddr,
    /// The endpoint to forward connections to, without its tenant.
    pub endpoint: EndpointId,
    /// See [`PortConfig::udp`].
    pub udp: bool,
}

impl Default for ForwardConnectConfig {
    fn default() -> Self {
        ForwardConnectConfig {
            url: "http://localhost:8000".into(),
            token: Secret::default(),
            token_file: None,
            token_command: Vec::new(),
            tenant_id: String::new(),
            timeout: HumanDuration::secs(30),
            headers: ExtraHeaders::default(),
            transport: Transport::Auto,
            proxy_url: Secret::default(),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl ForwardConfig {
    /// Validates and returns the ports.
    pub fn resolve(&self) -> Result<Vec<Port>, Invalid> {
        let mut ports = Vec::new();
        for (i, port) in self.ports.iter().enumerate() {
            let addr = LocalAddr::parse(&format!("ports[{i}].addr"), &port.addr)?.addr;
            self.destination(i)?;
            let endpoint = port.endpoint(i)?.endpoint;
            if port.udp && self.connect.transport == Transport::Websocket {
                return Err(Invalid::new(
                    "connect.transport",
                    "UDP cannot use websocket; set auto or upgrade",
                ));
            }
            ports.push(Port { addr, endpoint, udp: port.udp });
        }
        Ok(ports)
    }

    /// Validates and returns the `to` of the port at position `i`.
    pub(crate) fn destination(&self, i: usize) -> Result<Option<DestinationAddr>, Invalid> {
        let Some(text) = self.destinations.get(&i) else { return Ok(None) };
        let key = format!("ports[{i}].to");
        if self.ports.get(i).is_some_and(|port| port.udp) {
            return Err(Invalid::new(key, "does not apply to UDP; remove it"));
        }
        parse_destination(&key, text).map(Some)
    }

    /// Converts the `connect` section to the agent's type.
    pub fn connect(&self) -> ConnectConfig {
        let ForwardConnectConfig {
            url,
            token,
            token_file,
            token_command,
            tenant_id,
            timeout,
            headers,
            transport,
            proxy_url,
            tls,
        } = self.connect.clone();
        // The remaining keys apply only to tunnels.
        let defaults = ConnectConfig::default();
        ConnectConfig {
            url,
            token,
            token_file,
            token_command,
            tenant_id,
            timeout,
            headers,
            transport,
            proxy_url,
            tls,
            ..defaults
        }
    }
}

pub(crate) fn parse_destination(key: &str, text: &str) -> Result<DestinationAddr, Invalid> {
    text.parse().map_err(|e| Invalid::new(key, format!("{text:?} {e}")))
}

impl ConfigSpec for ForwardConfig {
    const ALTERNATIVES: &'static [&'static str] = super::connect::TOKEN_SOURCES;

    fn validate(&self) -> Result<(), Invalid> {
        self.resolve()?;
        for (i, proxy) in self.proxies.iter().enumerate() {
            proxy.resolve(i)?;
        }
        self.connect().validate()?;
        self.log.validate()
    }

    fn warnings(&self) -> Vec<String> {
        let proxies = self.proxies.iter().enumerate().filter_map(|(i, proxy)| proxy.warning(i));
        self.connect().warnings().into_iter().chain(proxies).collect()
    }
}
