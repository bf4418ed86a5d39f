//! Agent and forwarder configuration. The field comments are published as the configuration reference.
//!
//! Start with [`AgentConfig`] or [`ForwardConfig`]. Their `resolve` methods validate the settings as written, and
//! return the parsed forms, [`Listener`] and [`Port`].

mod address;
pub(crate) mod claim;
mod connect;
mod destinations;
mod discovery;
mod exposure;
mod forward;
mod headers;
mod health;
mod inspect;
mod labels;
mod listener;
mod local_addr;
mod policy;
mod proxy_port;
mod resolve;
mod resolved;
mod route;
mod rules;
mod udp_protocol;
mod url;

pub use piko_net::ProxyProtocol;
pub use piko_net::tls::ClientTlsConfig;
pub use piko_service::Address;
#[doc(hidden)] // Releases up to 0.3.0 have this name for `Address`.
pub use piko_service::Address as Place;
use piko_telemetry::access_log::Side;
pub use piko_telemetry::access_log::{AccessLogConfig, HeaderLists};
pub use piko_telemetry::log::{LogConfig, LogFormat};
pub use piko_telemetry::traces::{TracesConfig, TracesProtocol};
pub use piko_tunnel::TunnelConfig;
use piko_tunnel::stream::timeout::DEFAULT_SERVICE_TIMEOUT;
pub use piko_units::{
    BindAddr, ByteSize, ConfigSpec, HumanDuration, Invalid, InvalidValue, Secret, UnexpandedSecret,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use address::{HttpAddr, HttpScheme, InvalidAddr, Protocol, ServiceAddr, parse_addr};
pub use connect::{ConnectConfig, Transport};
pub(crate) use connect::{PROXY_SCHEMES, PROXY_URL_FORMS};
pub use discovery::{DiscoveryConfig, DockerConfig, KubernetesConfig};
pub(crate) use exposure::is_host;
pub(crate) use forward::parse_destination;
pub use forward::{ForwardConfig, ForwardConnectConfig, Port, PortConfig};
pub use headers::ExtraHeaders;
pub use health::{Health, HealthConfig, HttpHealthConfig, Question, TcpHealthConfig};
pub use inspect::InspectConfig;
pub use labels::Labels;
pub(crate) use listener::listeners as deserialize_listeners;
pub use listener::{HostHeader, HttpClientConfig, Listener, ListenerConfig};
pub(crate) use local_addr::LocalAddr;
pub use policy::LoginConfig;
pub(crate) use policy::for_nodes as policy_for_nodes;
pub(crate) use proxy_port::ProxyAddr;
pub use proxy_port::ProxyPortConfig;
pub(crate) use resolved::Availability;
pub use resolved::ResolvedListener;
pub use route::{Route, RouteConfig};
pub(crate) use rules::Rules;
#[doc(hidden)]
pub use rules::{HostRule, PathRule, PathType};
pub use url::ServerUrl;
pub(crate) use url::is_loopback;

/// An agent's configuration.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AgentConfig {
    /// The endpoints to register, and the services behind them.
    #[serde(deserialize_with = "listener::listeners")]
    pub listeners: Vec<ListenerConfig>,
    /// Shorthand for HTTP listeners: `my-endpoint/localhost:4000`.
    pub endpoints: Vec<String>,
    /// Further listeners, from Docker labels or Kubernetes objects. `listeners` and `endpoints` win a conflict.
    pub discovery: DiscoveryConfig,
    /// The connection to the cluster.
    pub connect: ConnectConfig,
    /// Default time limit for a service's response headers. Does not apply to requests that accept `text/event-stream`,
    /// or to gRPC calls, which use their own deadline if they have one. Unless this is changed, a TCP service has one
    /// minute to accept a connection.
    pub timeout: HumanDuration,
    /// Default connection pool settings for HTTP services.
    pub http_client: HttpClientConfig,
    /// The agent's metrics and health port.
    pub server: ServerConfig,
    /// The inspector, a local web page and API that show recent requests and responses.
    pub inspect: InspectConfig,
    /// Flow control and keepalive settings for tunnels.
    pub tunnel: TunnelConfig,
    /// The access log, with one line per request.
    pub access_log: AccessLogConfig,
    /// OpenTelemetry tracing.
    pub traces: TracesConfig,
    /// Logging to stderr.
    pub log: LogConfig,
    /// Time to wait for requests in flight at shutdown.
    pub grace_period: HumanDuration,
}

/// The agent's metrics and health port.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServerConfig {
    /// Serve `/metrics`, `/health` and `/ready`. `/ready` returns 503 while no tunnel is open, and until a node has
    /// responded to the first listeners from `discovery`.
    pub enabled: bool,
    /// Listen address.
    pub bind_addr: BindAddr,
}

impl Default for AgentConfig {
    fn default() -> Self {
        AgentConfig {
            listeners: Vec::new(),
            endpoints: Vec::new(),
            discovery: DiscoveryConfig::default(),
            connect: ConnectConfig::default(),
            timeout: HumanDuration::secs(DEFAULT_SERVICE_TIMEOUT.as_secs()),
            http_client: HttpClientConfig::default(),
            server: ServerConfig::default(),
            inspect: InspectConfig::default(),
            tunnel: TunnelConfig::default(),
            access_log: AccessLogConfig::default(),
            traces: TracesConfig::default(),
            log: LogConfig::default(),
            grace_period: HumanDuration::secs(60),
        }
    }
}

impl Default for ServerConfig {
    fn default() -> Self {
        ServerConfig { enabled: false, bind_addr: ":5000".parse().expect("a constant address is valid") }
    }
}

impl AgentConfig {
    /// Runs the part of `validate` without which an agent cannot work, or is unsafe. Released constructors accept the
    /// rest.
    pub(crate) fn check_usable(&self) -> Result<(), Invalid> {
        self.connect.check_usable()?;
        if self.inspect.is_recording() {
            self.inspect.check_exposure()?;
        }
        self.tunnel.validate()
    }
}

impl ConfigSpec for AgentConfig {
    const ALTERNATIVES: &'static [&'static str] = connect::TOKEN_SOURCES;
    const ALIASES: &'static [(&'static str, &'static str)] = &[
        ("server.url", "connect.url"),
        ("admin.bind_addr", "server.bind_addr"),
        ("auth.api_key", "connect.token"),
        ("forwarder.timeout", "timeout"),
        ("server.heartbeat_interval", "tunnel.ping_interval"),
        ("server.heartbeat_timeout", "tunnel.ping_timeout"),
    ];

    const REMOVED: &'static [(&'static str, &'static str)] =
        &[("stream.max_window_size", "windows grow automatically, up to tunnel.stream_window")];

    fn validate(&self) -> Result<(), Invalid> {
        self.resolve()?;
        self.discovery.validate()?;
        self.connect.validate()?;
        self.access_log.validate("access_log", Side::Agent)?;
        if self.grace_period.get().is_zero() {
            return Err(Invalid::new("grace_period", "must be more than 0"));
        }
        self.inspect.validate()?;
        self.tunnel.validate()?;
        self.traces.validate()?;
        self.log.validate()
    }

    fn warnings(&self) -> Vec<String> {
        self.connect.warnings()
    }
}
