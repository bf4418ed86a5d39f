//! Node configuration. The doc comments of fields are user documentation, shown by `piko config print`.

mod acme;
mod addresses;
mod advertise;
mod cluster;
mod connections;
mod dynamic;
mod endpoint_addresses;
mod events;
pub(crate) mod exposure;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod health;
mod hosts;
mod ineffective;
mod limits;
mod metrics;
pub(crate) mod plugin_methods;
mod ports;
mod proxy;
mod public_ports;
mod public_url;
pub(crate) mod secret;
mod timeouts;
mod trusted_proxies;
mod values;
pub(crate) mod warnings;
pub(crate) mod weakened;

use std::path::{Path, PathBuf};

use piko_plugin_host::{AuthMethods, PluginConfig};
use piko_store::StoreConfig;
use piko_telemetry::log::LogConfig;
use piko_telemetry::traces::TracesConfig;
use piko_tunnel::TunnelConfig;
use piko_units::{ConfigSpec, HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use acme::NO_ADDRESS_CERTIFICATES;
pub(crate) use acme::certificate_name;
pub use acme::{AcmeChallenge, AcmeConfig, CertificateConfig, ExternalAccountConfig};
pub(crate) use addresses::{Addresses, FORWARD_LABEL};
pub use advertise::advertised;
pub use cluster::{ClusterConfig, GossipConfig};
pub use connections::ConnectionsConfig;
pub use dynamic::DynamicConfig;
pub(crate) use endpoint_addresses::AddressClaims;
pub use events::{EventType, EventsConfig, WebhookConfig};
pub(crate) use exposure::ListenerTrustWarning;
pub use health::HealthConfig;
pub use hosts::parse_host;
pub use limits::LimitsConfig;
pub use metrics::MetricsConfig;
pub use piko_login::{LoginConfig, LogoutMode, ProviderKind};
pub use piko_policy::config::{
    AccessConfig, Affinity, AffinityConfig, AuthMethodConfig, BasicAuthConfig, ClaimValue, ClaimsConfig,
    ClientCertConfig, CorsConfig, EndpointConfig, EndpointProtocol, ForwardAuthConfig, HeaderEditsConfig,
    HeadersConfig, LoginRuleConfig, PluginRuleConfig, RateLimitConfig, RateLimitKey, RespondConfig,
    RouteConfig, TlsMode, TokenRuleConfig,
};
pub use piko_policy::normal_domain;
pub use ports::{AdminConfig, NodeTlsConfig, PeerConfig, RebalanceConfig, TenantConfig, UpstreamConfig};
pub use proxy::{HttpConfig, ProxyConfig, ProxyTenantConfig, RequestIds, UnderscoreHeaders};
pub use public_ports::PublicPortsConfig;
pub use public_url::{Public, PublicUrl};
pub(crate) use timeouts::ResponseTimeouts;
pub(crate) use trusted_proxies::TrustScope;
pub use trusted_proxies::TrustedProxies;

/// A node's configuration.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Proxy port, for client requests.
    pub proxy: ProxyConfig,
    /// Upstream port, for agent tunnels.
    pub upstream: UpstreamConfig,
    /// Admin port, for status, health checks and metrics.
    pub admin: AdminConfig,
    /// Cluster membership and traffic between nodes.
    pub cluster: ClusterConfig,
    /// Tunnels and peer links.
    pub tunnel: TunnelConfig,
    /// Outlier detection, which ejects upstreams whose services fail.
    pub health: HealthConfig,
    /// WebAssembly plugins, in the order they process a request. See docs/guides/write-a-plugin.md.
    pub plugins: Vec<PluginConfig>,
    /// Cache directory for compiled plugins. It must be accessible only to this user. Default: `piko/plugins` in the
    /// user's cache directory.
    pub plugin_cache_dir: Option<PathBuf>,
    /// Directory for state that outlives the node, such as revoked tokens. Each node needs its own. Default: none, so
    /// the state is lost when all nodes restart. See docs/operate/data-directory.md.
    pub data_dir: Option<PathBuf>,
    /// Optional Redis or Valkey server, for state that all nodes share. See docs/operate/store.md.
    pub store: StoreConfig,
    /// Policies and tenants from a URL or the admin API. See docs/guides/configuration-api.md.
    pub dynamic: DynamicConfig,
    /// Webhooks for endpoint, agent and token events. See docs/guides/events.md.
    pub events: EventsConfig,
    /// Prometheus metrics.
    pub metrics: MetricsConfig,
    /// OpenTelemetry tracing.
    pub traces: TracesConfig,
    /// Logging to stderr.
    pub log: LogConfig,
    /// How long shutdown waits for agents to disconnect and requests to finish.
    pub grace_period: HumanDuration,
    /// How long a node reports "not ready" on shutdown before it drains agents, so that load balancers notice. On
    /// Kubernetes, use at least one readiness probe period.
    pub shutdown_delay: HumanDuration,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            proxy: ProxyConfig::default(),
            upstream: UpstreamConfig::default(),
            admin: AdminConfig::default(),
            cluster: ClusterConfig::default(),
            tunnel: TunnelConfig::default(),
            health: HealthConfig::default(),
            plugins: Vec::new(),
            plugin_cache_dir: None,
            data_dir: None,
            store: StoreConfig::default(),
            dynamic: DynamicConfig::default(),
            events: EventsConfig::default(),
            metrics: MetricsConfig::default(),
            traces: TracesConfig::default(),
            log: LogConfig::default(),
            grace_period: HumanDuration::secs(60),
            shutdown_delay: HumanDuration::secs(0),
        }
    }
}

impl Config {
    /// The IDs of the tenants that clients can select, or `None` if a dynamic document or tokens can add others.
    fn tenant_ids(&self) -> Option<Vec<&str>> {
        let has_shared_keys = self.upstream.auth.is_enabled() && self.proxy.auth.is_enabled();
        let declared = self.proxy.tenants.keys().chain(self.upstream.tenants.iter().map(|tenant| &tenant.id));
        (!has_shared_keys && !self.dynamic.is_enabled()).then(|| declared.map(String::as_str).collect())
    }

    /// Returns the plugins that `any_of` names, so that their hooks can be checked when they load.
    #[doc(hidden)]
    pub fn plugin_methods(&self) -> AuthMethods {
        plugin_methods::in_file(&self.proxy, self.dynamic.is_enabled())
    }

    /// What it exposes to people who may not belong there.
    fn findings(&self) -> Vec<String> {
        let Config { proxy, upstream, admin, cluster, plugins, .. } = self;
        exposure::findings(&exposure::Sections { proxy, upstream, admin, cluster, plugins })
    }

    pub(crate) fn data_dir(&self) -> Option<&Path> {
        self.data_dir.as_deref().filter(|path| !path.as_os_str().is_empty())
    }

    /// Validates the domains, hosts and ports of the file, and returns their owners.
    pub(crate) fn address_claims(&self) -> Result<AddressClaims<'_>, Invalid> {
        let node_ports = [
            ("proxy.bind_addr", self.proxy.bind_addr.socket().port(), false),
            ("upstream.bind_addr", self.upstream.bind_addr.socket().port(), false),
            ("admin.bind_addr", self.admin.bind_addr.socket().port(), false),
            ("cluster.gossip.bind_addr", self.cluster.gossip_bind().socket().port(), true),
            ("cluster.peer.bind_addr", self.cluster.peer_bind().socket().port(), false),
        ];
        AddressClaims::of(&self.proxy, node_ports)
    }
}

const ADMIN_CLIENT: &str = "nodes forward admin requests over the peer port; see cluster.peer.tls.client";
const UPSTREAM_CLIENT: &str = "nodes never dial the upstream port; see cluster.peer.tls.client";

impl ConfigSpec for Config {
    const ALIASES: &'static [(&'static str, &'static str)] = &[
        ("proxy.gateway_timeout", "proxy.timeout"),
        // The original Piko connects nodes over the proxy port. This one uses the peer port.
        ("proxy.tls.client.cert", "cluster.peer.tls.client.cert"),
        ("proxy.tls.client.key", "cluster.peer.tls.client.key"),
        ("proxy.tls.client.root_cas", "cluster.peer.tls.client.root_cas"),
        ("proxy.tls.client.insecure_skip_verify", "cluster.peer.tls.client.insecure_skip_verify"),
        ("proxy.tls.client.server_name", "cluster.peer.tls.client.server_name"),
        ("server.graceful_shutdown_timeout", "grace_period"),
        // Early versions of Piko authenticated only agents.
        ("auth.token_hmac_secret_key", "upstream.auth.hmac_secret_key"),
        ("auth.token_rsa_public_key", "upstream.auth.rsa_public_key"),
        ("auth.token_ecdsa_public_key", "upstream.auth.ecdsa_public_key"),
        ("auth.token_audience", "upstream.auth.audience"),
        ("auth.token_issuer", "upstream.auth.issuer"),
        ("gossip.bind_addr", "cluster.gossip.bind_addr"),
        ("gossip.advertise_addr", "cluster.gossip.advertise_addr"),
        ("gossip.interval", "cluster.gossip.interval"),
        ("gossip.max_packet_size", "cluster.gossip.max_packet_size"),
    ];

    const REMOVED: &'static [(&'static str, &'static str)] = &[
        ("admin.tls.client.cert", ADMIN_CLIENT),
        ("admin.tls.client.key", ADMIN_CLIENT),
        ("admin.tls.client.root_cas", ADMIN_CLIENT),
        ("admin.tls.client.insecure_skip_verify", ADMIN_CLIENT),
        ("admin.tls.client.server_name", ADMIN_CLIENT),
        ("upstream.tls.client.cert", UPSTREAM_CLIENT),
        ("upstream.tls.client.key", UPSTREAM_CLIENT),
        ("upstream.tls.client.root_cas", UPSTREAM_CLIENT),
        ("upstream.tls.client.insecure_skip_verify", UPSTREAM_CLIENT),
        ("upstream.tls.client.server_name", UPSTREAM_CLIENT),
        ("usage.disable", "a node sends no usage reports"),
        ("stream.max_window_size", "windows grow automatically, up to tunnel.stream_window"),
    ];

    fn validate(&self) -> Result<(), Invalid> {
        let positive = [
            ("grace_period", self.grace_period),
            ("cluster.join_timeout", self.cluster.join_timeout),
            ("cluster.gossip.interval", self.cluster.gossip.interval),
        ];
        if let Some((key, _)) = positive.into_iter().find(|(_, value)| value.get().is_zero()) {
            return Err(Invalid::new(key, "must be more than 0"));
        }
        self.proxy.validate()?;
        self.address_claims()?;
        if !self.proxy.agent_host.is_empty() {
            let invalid = |message| Err(Invalid::new("proxy.agent_host", message));
            if !self.proxy.has_tls() {
                return invalid("needs a certificate; set proxy.tls, proxy.certificates or proxy.acme");
            }
            // Agents on the proxy port get its TLS settings, which would bypass this requirement.
            if self.upstream.tls.client_cas.is_some()
                && self.upstream.tls.client_cas != self.proxy.tls.client_cas
            {
                return invalid("cannot enforce upstream.tls.client_cas; remove one of them");
            }
        }
        if self.proxy.acme.is_enabled() && self.data_dir().is_none() {
            let message = "needs data_dir, such as /var/lib/piko, to keep certificates across restarts";
            return Err(Invalid::new("proxy.acme.email", message));
        }
        self.upstream.validate()?;
        if self.upstream.proxy_protocol && self.proxy.trusted_proxies.is_empty() {
            let message =
                "applies only to proxy.trusted_proxies, which is empty; list the load balancers there";
            return Err(Invalid::new("upstream.proxy_protocol", message));
        }
        self.admin.validate()?;
        self.cluster.peer.connections.validate("cluster.peer.connections")?;
        self.log.validate()?;
        self.traces.validate()?;
        PluginConfig::validate(&self.plugins)?;
        ineffective::check_plugin_patterns(&self.plugins)?;
        plugin_methods::check_file(&self.proxy, &self.plugins)?;
        self.store.validate()?;
        self.dynamic.validate()?;
        self.events.validate("events")?;
        self.tunnel.validate()?;
        self.health.validate()?;
        self.cluster.validate()
    }

    fn validate_complete(&self) -> Result<(), Invalid> {
        self.dynamic.validate_complete(!self.store.url.is_empty())?;
        ineffective::check_auth("proxy.auth", &self.proxy.auth)?;
        ineffective::check_auth("upstream.auth", &self.upstream.auth)?;
        ineffective::check_auth("admin.auth", &self.admin.auth)
    }

    fn warnings(&self) -> Vec<String> {
        let warnings = self.findings().into_iter();
        let warnings = warnings.chain(self.proxy.http.warning()).chain(self.cluster.warning());
        let keys =
            [("proxy", &self.proxy.auth), ("upstream", &self.upstream.auth), ("admin", &self.admin.auth)];
        let warnings = warnings.chain(keys.into_iter().filter_map(warnings::of_key));
        warnings
            .chain(self.events.warnings())
            .chain(self.dynamic.warning(self.data_dir().is_some()))
            .chain(warnings::of_policies(&self.proxy, &self.plugins))
            .chain(warnings::of_routers(&self.proxy, self.tenant_ids().as_deref(), &self.plugins))
            .collect()
    }
}

#[cfg(test)]
mod tests;
