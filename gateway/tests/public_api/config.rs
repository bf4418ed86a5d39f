//! Items in `piko_gateway::config`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use http::HeaderName;
use piko_auth::AuthConfig;
use piko_gateway::config::{
    AdminConfig, Affinity, AffinityConfig, ClusterConfig, Config, ConnectionsConfig, EndpointConfig,
    GossipConfig, HealthConfig, HttpConfig, LimitsConfig, MetricsConfig, NodeTlsConfig, PeerConfig,
    ProxyConfig, ProxyTenantConfig, Public, PublicUrl, RebalanceConfig, RequestIds, TenantConfig,
    TrustedProxies, UnderscoreHeaders, UpstreamConfig, advertised, normal_domain,
};
use piko_net::tls::{ClientTlsConfig, ServerTlsConfig};
use piko_plugin_host::PluginConfig;
use piko_telemetry::access_log::AccessLogConfig;
use piko_telemetry::log::LogConfig;
use piko_telemetry::traces::TracesConfig;
use piko_tunnel::TunnelConfig;
use piko_units::{BindAddr, ByteSize, ConfigSpec, HumanDuration, Invalid, Secret};
use piko_wire::EndpointKey;

use crate::ConfigValue;

fields! {
    Config {
        proxy: ProxyConfig,
        upstream: UpstreamConfig,
        admin: AdminConfig,
        cluster: ClusterConfig,
        tunnel: TunnelConfig,
        health: HealthConfig,
        plugins: Vec<PluginConfig>,
        plugin_cache_dir: Option<PathBuf>,
        data_dir: Option<PathBuf>,
        metrics: MetricsConfig,
        traces: TracesConfig,
        log: LogConfig,
        grace_period: HumanDuration,
        shutdown_delay: HumanDuration,
    }
    ProxyConfig {
        bind_addr: BindAddr,
        advertise_addr: String,
        timeout: HumanDuration,
        endpoints: BTreeMap<String, EndpointConfig>,
        trusted_proxies: Vec<String>,
        proxy_protocol: bool,
        domains: Vec<String>,
        public_url: String,
        endpoint_grace: HumanDuration,
        limits: LimitsConfig,
        connections: ConnectionsConfig,
        http: HttpConfig,
        request_id: RequestIds,
        server_timing: bool,
        access_log: AccessLogConfig,
        error_pages: _,
        auth: AuthConfig,
        tenants: BTreeMap<String, ProxyTenantConfig>,
        tls: ServerTlsConfig,
    }
    EndpointConfig {
        timeout: Option<HumanDuration>,
        in_flight: Option<u32>,
        affinity: Option<AffinityConfig>,
    }
    ProxyTenantConfig { domains: Vec<String>, auth: AuthConfig }
    HttpConfig {
        read_header_timeout: HumanDuration,
        read_timeout: HumanDuration,
        write_timeout: HumanDuration,
        idle_timeout: HumanDuration,
        max_header_bytes: ByteSize,
        underscore_headers: UnderscoreHeaders,
    }
    AffinityConfig { cookie: Option<String>, header: Option<String>, client_ip: bool }
    LimitsConfig {
        in_flight: u32,
        per_endpoint: u32,
        per_tunnel: u32,
        queue: u32,
        queue_timeout: HumanDuration,
    }
    ConnectionsConfig { max: u32, address_share: f64 }
    UpstreamConfig {
        bind_addr: BindAddr,
        advertise_addr: String,
        auth: AuthConfig,
        tls: ServerTlsConfig,
        connections: ConnectionsConfig,
        rebalance: RebalanceConfig,
        tenants: Vec<TenantConfig>,
    }
    RebalanceConfig { threshold: f64, shed_rate: f64, min_conns: u32 }
    TenantConfig { id: String, auth: AuthConfig }
    AdminConfig {
        bind_addr: BindAddr,
        advertise_addr: String,
        auth: AuthConfig,
        tls: ServerTlsConfig,
        connections: ConnectionsConfig,
        allowed_hosts: Vec<String>,
    }
    ClusterConfig {
        node_id: String,
        node_id_prefix: String,
        join: Vec<String>,
        join_timeout: HumanDuration,
        abort_if_join_fails: bool,
        secret: Option<Secret>,
        secret_file: Option<PathBuf>,
        accepted_secret: Option<Secret>,
        accepted_secret_file: Option<PathBuf>,
        insecure: bool,
        max_nodes: usize,
        max_endpoints_per_node: usize,
        gossip: GossipConfig,
        peer: PeerConfig,
    }
    GossipConfig {
        bind_addr: Option<BindAddr>,
        advertise_addr: String,
        interval: HumanDuration,
        max_packet_size: u16,
    }
    PeerConfig {
        bind_addr: Option<BindAddr>,
        advertise_addr: String,
        tls: NodeTlsConfig,
        connections: ConnectionsConfig,
    }
    NodeTlsConfig {
        cert: Option<PathBuf>,
        key: Option<PathBuf>,
        client_cas: Option<PathBuf>,
        client: ClientTlsConfig,
    }
    HealthConfig {
        consecutive_failures: u32,
        failure_rate: f64,
        min_requests: u32,
        window: HumanDuration,
        base_time: HumanDuration,
        max_time: HumanDuration,
        eject_on_5xx: bool,
    }
    MetricsConfig { max_endpoints: u32 }
    Public { url: Option<String>, proxy: Option<String> }
}

variants! {
    RequestIds { Take, Make, Pass }
    UnderscoreHeaders { Drop, Pass, Reject }
    Affinity { Cookie(String), Header(HeaderName), ClientIp }
}

implements! {
    Config, ProxyConfig, HttpConfig, UpstreamConfig, AdminConfig, ClusterConfig, GossipConfig
        => [ConfigValue];
    EndpointConfig, AffinityConfig, NodeTlsConfig => [ConfigValue + Default + Eq];
    ProxyTenantConfig => [ConfigValue + Default + PartialEq];
    RequestIds, UnderscoreHeaders => [ConfigValue + Copy + Default + Eq];
    Affinity => [Clone + Debug + Eq + Send + Sync];
    LimitsConfig => [ConfigValue + Copy + Eq];
    ConnectionsConfig => [ConfigValue + Copy + PartialEq];
    RebalanceConfig, TenantConfig, HealthConfig => [ConfigValue + PartialEq];
    PeerConfig => [ConfigValue + Default];
    MetricsConfig => [ConfigValue + Eq];
    Public => [Clone + Debug + Default + Eq + Send + Sync];
    PublicUrl => [Clone + Debug + Send + Sync];
    TrustedProxies => [Clone + Debug + Default + Send + Sync];
}

implements! {
    Config => [ConfigSpec];
    ProxyConfig, HttpConfig, LimitsConfig, ConnectionsConfig, UpstreamConfig, RebalanceConfig, AdminConfig,
        ClusterConfig, GossipConfig, HealthConfig, MetricsConfig => [Default];
}

signatures! {
    AffinityConfig::checked => fn(&AffinityConfig, &str, bool) -> Result<Affinity, Invalid>;
    ClusterConfig::gossip_bind => fn(&ClusterConfig) -> BindAddr;
    ClusterConfig::peer_bind => fn(&ClusterConfig) -> BindAddr;
    ClusterConfig::has_secret => fn(&ClusterConfig) -> bool;
    ClusterConfig::max_endpoints_per_tenant => fn(&ClusterConfig) -> usize;
    HttpConfig::passes_underscores => fn(&HttpConfig) -> bool;
    NodeTlsConfig::server => fn(&NodeTlsConfig) -> ServerTlsConfig;
    PublicUrl::parse => fn(&str) -> Result<Option<PublicUrl>, Invalid>;
    PublicUrl::of => fn(&PublicUrl, &EndpointKey, Option<&str>) -> Public;
    TrustedProxies::parse => fn(&[String]) -> Result<TrustedProxies, Invalid>;
    TrustedProxies::contains => fn(&TrustedProxies, IpAddr) -> bool;
    advertised => fn(&str, SocketAddr) -> String;
    normal_domain => fn(&str) -> String;
}

/// The type of `error_pages` is not exported, but its field is reachable.
fn error_pages_dir(proxy: &ProxyConfig) -> &Option<PathBuf> {
    &proxy.error_pages.dir
}

#[test]
fn the_default_configuration_is_valid() {
    assert_eq!(Config::default().validate(), Ok(()));
}
