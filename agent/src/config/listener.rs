//! The `listeners` and `endpoints` sections: endpoints and the services behind them.

use std::path::Path;

use http::uri::Authority;
use piko_net::ProxyProtocol;
use piko_net::tls::{ClientTlsConfig, LiveClientTls};
use piko_service::Address;
use piko_service::client::connect::Connector;
use piko_service::client::pool::IdleLimits;
use piko_service::limits::{IDLE_TIMEOUT, MAX_IDLE};
use piko_telemetry::access_log::AccessLogConfig;
use piko_units::{HumanDuration, Invalid, Secret, text_or_number};
use piko_wire::EndpointId;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::address::{HttpAddr, HttpScheme, Protocol, ServiceAddr};
use super::destinations;
use super::health::{Health, HealthConfig};
use super::policy::{LoginConfig, credentials, non_empty};
use super::route::{Route, RouteConfig};
use super::udp_protocol::{ListenerProtocol, WithUdp};

/// One listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListenerConfig {
    /// The endpoint to register.
    #[schemars(example = "my-endpoint")]
    pub endpoint_id: String,
    /// Service address: `4000`, `host:port`, `unix:/run/app.sock`, or for HTTP a URL: `http://…`, `https://…`, or
    /// `h2c://host:port` for HTTP/2 without TLS, as gRPC services use. Append a path to prefix every request with it:
    /// `http://localhost:8080/app`, `unix:/run/app.sock:/app`. With `file:///srv/www`, `piko agent` serves a directory.
    #[serde(default, deserialize_with = "text_or_number", skip_serializing_if = "String::is_empty")]
    #[schemars(example = "localhost:4000", extend("type" = ["string", "integer"]))]
    pub addr: String,
    /// In place of `addr`, the addresses that clients may name: `db.example.com:5432`, `*.example.com:443`,
    /// `10.1.0.0/16:8000-8099` or `[fd00::/8]:*`. An HTTP listener has one host, as in `localhost:3000-9999`. An empty
    /// list permits nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "destinations::deserialize", serialize_with = "destinations::serialize")]
    pub destinations: Vec<String>,
    /// `http`, `tcp` or `udp`.
    #[serde(default)]
    #[schemars(with = "ListenerProtocol")]
    pub protocol: Protocol,
    /// With `protocol: tcp`, the same as `protocol: udp`: the service receives datagrams.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub udp: bool,
    /// Host names to claim for the endpoint, such as `shop.example.org` or `*.shop.example.org`. The token
    /// (`piko.hosts`) or a plugin must grant them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Public port to open on every node for a TCP or UDP service: a number from the nodes' `proxy.ports.range`, or
    /// `auto` for any. If unset, none is opened.
    #[serde(default, deserialize_with = "text_or_number", skip_serializing_if = "String::is_empty")]
    #[schemars(extend("type" = ["string", "integer"]))]
    pub remote_port: String,
    /// Send the client's address to a TCP service with the PROXY protocol: `v1` or `v2`. The service must expect the
    /// header. If unset, the service sees the agent's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Time limit for the service's response headers, or for TCP, to connect. Defaults to the agent's `timeout`.
    #[serde(default)]
    pub timeout: Option<HumanDuration>,
    /// Access log settings. Defaults to the agent's `access_log`.
    #[serde(default)]
    pub access_log: Option<AccessLogConfig>,
    /// Connection pool settings. Defaults to the agent's `http_client`.
    #[serde(default)]
    pub http_client: Option<HttpClientConfig>,
    /// TLS settings for an `https://` service.
    #[serde(default)]
    pub tls: ClientTlsConfig,
    /// The `Host` sent to an HTTP service: `keep` for the client's, `service` for the service's address, or a host
    /// name. `Origin` and `Referer` are rewritten to match if they name the client's host. Use it for servers that
    /// reject unknown hosts (Vite, Jupyter, Django).
    #[serde(default)]
    pub host_header: HostHeader,
    /// Rewrite the service's own address to the public one in response headers: `Location`, `Content-Location`,
    /// `Refresh`, `Link`, `Access-Control-Allow-Origin`, and the domain and path of cookies.
    #[serde(default)]
    pub rewrite_responses: bool,
    /// Send header names to an HTTP/1.1 service in lowercase. By default they are capitalized, as in `Content-Type`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lowercase_headers: bool,
    /// Protocols that clients may upgrade to, such as `websocket`, `tcp` (docker) or `SPDY` (kubectl), or `*` for any.
    /// Nodes always block upgrades that carry HTTP requests of their own, such as h2c.
    #[serde(default = "any_upgrade")]
    pub upgrades: Vec<String>,
    /// `user:password` that clients of an HTTP listener must send (HTTP Basic). For several users, write a list or one
    /// pair per line. The credentials are not forwarded to the service. If unset, no authentication is required.
    #[serde(default, deserialize_with = "credentials", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Secret", extend("type" = ["string", "integer", "array"], "items" = {"type": "string"}))]
    pub basic_auth: Option<Secret>,
    /// Client addresses and CIDR ranges that may reach the listener. Nodes enforce this. If unset, all may.
    #[serde(default, deserialize_with = "non_empty", skip_serializing_if = "Vec::is_empty")]
    pub allow_ips: Vec<String>,
    /// OpenID Connect logins, of which clients of an HTTP listener must pass one. Nodes enforce this. If unset, no
    /// login is required.
    #[serde(default, deserialize_with = "non_empty", skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<LoginConfig>,
    /// Paths that go to other HTTP services. The first match wins; all other requests go to `addr`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteConfig>,
    /// From 0 (preferred) to 255. The listener gets traffic only while the endpoint has no usable upstream with a lower
    /// number.
    #[serde(default)]
    pub priority: u8,
    /// Active health check. While the service is unhealthy, nodes prefer other agents. If unset, no checks run.
    #[serde(default)]
    pub health: Option<HealthConfig>,
}

/// Deserializes `listeners`, where `protocol` may be `udp`.
pub(crate) fn listeners<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ListenerConfig>, D::Error> {
    let all = Vec::<WithUdp<ListenerConfig>>::deserialize(deserializer)?;
    Ok(all
        .into_iter()
        .map(|WithUdp(config, udp)| ListenerConfig { udp: udp || config.udp, ..config })
        .collect())
}

fn any_upgrade() -> Vec<String> {
    vec!["*".into()]
}

/// The `Host` header sent to the service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(from = "String", into = "String")]
#[schemars(with = "String")]
pub enum HostHeader {
    /// The client's host.
    #[default]
    Keep,
    /// The service's address.
    Service,
    /// A fixed host name.
    Name(String),
}

impl From<String> for HostHeader {
    fn from(text: String) -> Self {
        match text.as_str() {
            // `preserve` and `rewrite` are ngrok's keywords, which must not be taken for host names.
            "keep" | "preserve" | "" => HostHeader::Keep,
            "service" | "rewrite" => HostHeader::Service,
            _ => HostHeader::Name(text),
        }
    }
}

impl From<HostHeader> for String {
    fn from(host: HostHeader) -> String {
        match host {
            HostHeader::Keep => "keep".into(),
            HostHeader::Service => "service".into(),
            HostHeader::Name(name) => name,
        }
    }
}

impl HostHeader {
    /// Returns the `Host` for a service at this address, or `None` to keep the client's.
    pub(super) fn resolve(&self, http: &HttpAddr) -> Result<Option<Authority>, String> {
        match self {
            HostHeader::Keep => Ok(None),
            HostHeader::Service => Ok(http.authority()),
            HostHeader::Name(name) => {
                let authority = name.parse::<Authority>().ok().filter(|name| !name.as_str().contains('@'));
                let invalid = || {
                    format!("{name:?} is not a valid host; use keep, service, or a host like localhost:8888")
                };
                authority.map(Some).ok_or_else(invalid)
            }
        }
    }
}

impl ListenerConfig {
    /// Creates a listener with default settings.
    pub fn new(endpoint_id: impl Into<String>, addr: impl Into<String>, protocol: Protocol) -> Self {
        ListenerConfig {
            endpoint_id: endpoint_id.into(),
            addr: addr.into(),
            destinations: Vec::new(),
            protocol,
            udp: false,
            hosts: Vec::new(),
            remote_port: String::new(),
            proxy_protocol: None,
            timeout: None,
            access_log: None,
            http_client: None,
            tls: ClientTlsConfig::default(),
            host_header: HostHeader::Keep,
            rewrite_responses: false,
            lowercase_headers: false,
            upgrades: any_upgrade(),
            basic_auth: None,
            allow_ips: Vec::new(),
            logins: Vec::new(),
            routes: Vec::new(),
            priority: 0,
            health: None,
        }
    }
}

/// Connection pool settings for HTTP services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpClientConfig {
    /// Interval of TCP keepalive probes on a silent connection.
    pub keep_alive_timeout: HumanDuration,
    /// Time an idle connection is kept. Keep it below the service's own timeout, so that requests do not race with its
    /// close: gunicorn uses 2 s; uvicorn, Node and Apache use 5 s. A shorter timeout in the service's `Keep-Alive`
    /// header takes precedence.
    pub idle_conn_timeout: HumanDuration,
    /// Maximum idle connections per service, or -1 for no limit.
    pub max_idle_conns: i64,
    /// Accepted for compatibility with Piko in Go, and ignored. The agent never compresses or requests compression.
    pub disable_compression: bool,
}

impl Default for HttpClientConfig {
    fn default() -> Self {
        HttpClientConfig {
            keep_alive_timeout: HumanDuration::secs(30),
            idle_conn_timeout: HumanDuration::millis(IDLE_TIMEOUT.as_millis() as u64),
            max_idle_conns: MAX_IDLE.into(),
            disable_compression: false,
        }
    }
}

impl HttpClientConfig {
    pub(super) fn validate(&self, key: &str) -> Result<(), Invalid> {
        if self.max_idle_conns < -1 {
            return Err(Invalid::new(
                format!("{key}.max_idle_conns"),
                "must be 0 or more, or -1 for no limit",
            ));
        }
        Ok(())
    }

    pub(crate) fn idle_limits(&self) -> IdleLimits {
        let max = usize::try_from(self.max_idle_conns).unwrap_or(usize::MAX);
        IdleLimits { timeout: self.idle_conn_timeout.limit(), max }
    }

    /// Returns a connector for the service at `addr` with these settings. See [`Connector::new`].
    pub(crate) fn connector(&self, addr: &HttpAddr, tls: Option<LiveClientTls>) -> Option<Connector> {
        Connector::new(&addr.place, tls, addr.scheme == HttpScheme::H2c, self.keep_alive_timeout.limit())
    }
}

/// A validated listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The service. Its port is 0 if the listener has `destinations`.
    pub service: ServiceAddr,
    /// Whether `service` is a UDP address.
    pub udp: bool,
    /// See [`ListenerConfig::hosts`].
    pub hosts: Vec<String>,
    /// See [`ListenerConfig::remote_port`]. 0 stands for `auto`.
    pub remote_port: Option<u16>,
    /// See [`ListenerConfig::proxy_protocol`].
    pub proxy_protocol: Option<ProxyProtocol>,
    /// See [`ListenerConfig::timeout`].
    pub timeout: HumanDuration,
    /// See [`ListenerConfig::access_log`].
    pub access_log: AccessLogConfig,
    /// See [`ListenerConfig::http_client`].
    pub http_client: HttpClientConfig,
    /// See [`ListenerConfig::tls`].
    pub tls: ClientTlsConfig,
    /// The `Host` sent to the service, or `None` to keep the client's.
    pub host: Option<Authority>,
    /// See [`ListenerConfig::rewrite_responses`].
    pub rewrite_responses: bool,
    /// See [`ListenerConfig::upgrades`].
    pub upgrades: Vec<String>,
    /// See [`ListenerConfig::basic_auth`]. One `user:password` per line.
    pub basic_auth: Option<Secret>,
    /// See [`ListenerConfig::allow_ips`].
    pub allow_ips: Vec<String>,
    /// See [`ListenerConfig::logins`].
    pub logins: Vec<LoginConfig>,
    /// See [`ListenerConfig::routes`].
    pub routes: Vec<Route>,
    /// See [`ListenerConfig::priority`].
    pub priority: u8,
    /// See [`ListenerConfig::health`].
    pub health: Option<Health>,
}

impl Listener {
    /// Returns the directory that the listener serves, if its address is `file:DIRECTORY`.
    pub fn directory(&self) -> Option<&Path> {
        let ServiceAddr::Http(HttpAddr { place: Address::Unix(path), .. }) = &self.service else {
            return None;
        };
        path.as_os_str().as_encoded_bytes().ends_with(b"/").then_some(path)
    }
}
