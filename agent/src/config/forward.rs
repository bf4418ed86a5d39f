//! The configuration of `piko forward`: local ports, and the endpoints behind them.

use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_telemetry::log::LogConfig;
use piko_units::{BindAddr, ConfigSpec, HumanDuration, Invalid, InvalidValue, Secret, text_or_number};
use piko_wire::EndpointId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConnectConfig, ExtraHeaders, Transport};

/// A forwarder's configuration.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ForwardConfig {
    /// Local ports, as `{addr, endpoint_id}`. Can only be set in the file.
    pub ports: Vec<PortConfig>,
    /// The connection to the cluster.
    pub connect: ForwardConnectConfig,
    /// Logging to stderr.
    pub log: LogConfig,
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

    /// Whether the address stands for both loopback addresses.
    pub(crate) fn is_localhost(&self) -> bool {
        self.addr.strip_prefix("localhost:").unwrap_or(&self.addr).parse::<u16>().is_ok()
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
    /// The endpoint to forward connections to.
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
        let port = |(i, port): (usize, &PortConfig)| {
            let key = |name: &str| format!("ports[{i}].{name}");
            let text = match port.addr.parse::<u16>() {
                Ok(number) => format!("127.0.0.1:{number}"),
                Err(_) => port.addr.clone(),
            };
            let addr = text.parse().map_err(|e: InvalidValue| Invalid::new(key("addr"), e.to_string()))?;
            let endpoint = port.endpoint_id.parse();
            let endpoint = endpoint
                .map_err(|e| Invalid::new(key("endpoint_id"), format!("{:?}: {e}", port.endpoint_id)))?;
            if port.udp && self.connect.transport == Transport::Websocket {
                return Err(Invalid::new(
                    "connect.transport",
                    "UDP cannot use websocket; set auto or upgrade",
                ));
            }
            Ok(Port { addr, endpoint, udp: port.udp })
        };
        self.ports.iter().enumerate().map(port).collect()
    }

    /// Converts the `connect` section to the agent's type.
    pub fn connect(&self) -> ConnectConfig {
        let ForwardConnectConfig { url, token, token_file, timeout, headers, transport, proxy_url, tls } =
            self.connect.clone();
        // The remaining keys apply only to tunnels.
        let none = ConnectConfig::default();
        ConnectConfig { url, token, token_file, timeout, headers, transport, proxy_url, tls, ..none }
    }
}

impl ConfigSpec for ForwardConfig {
    fn validate(&self) -> Result<(), Invalid> {
        self.resolve()?;
        self.connect().validate()?;
        self.log.validate()
    }

    fn warnings(&self) -> Vec<String> {
        self.connect().warnings()
    }
}
