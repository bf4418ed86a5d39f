//! Items in `piko_agent::config`.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery};
use http::{StatusCode, Uri};
use piko_agent::config::{
    AgentConfig, ConnectConfig, ExtraHeaders, ForwardConfig, ForwardConnectConfig, Health, HealthConfig,
    HostHeader, HttpAddr, HttpClientConfig, HttpHealthConfig, HttpScheme, InspectConfig, InvalidAddr,
    Listener, ListenerConfig, LoginConfig, Place, Port, PortConfig, Protocol, ProxyProtocol, Question, Route,
    RouteConfig, ServerConfig, ServerUrl, ServiceAddr, TcpHealthConfig, Transport, parse_addr,
};
use piko_net::tls::ClientTlsConfig;
use piko_telemetry::access_log::AccessLogConfig;
use piko_telemetry::log::LogConfig;
use piko_telemetry::traces::TracesConfig;
use piko_tunnel::TunnelConfig;
use piko_units::{BindAddr, ByteSize, ConfigSpec, HumanDuration, Invalid, Secret};
use piko_wire::EndpointId;

use crate::ConfigValue;

fields! {
    AgentConfig {
        listeners: Vec<ListenerConfig>,
        endpoints: Vec<String>,
        connect: ConnectConfig,
        timeout: HumanDuration,
        http_client: HttpClientConfig,
        server: ServerConfig,
        inspect: InspectConfig,
        tunnel: TunnelConfig,
        access_log: AccessLogConfig,
        traces: TracesConfig,
        log: LogConfig,
        grace_period: HumanDuration,
    }
    ServerConfig { enabled: bool, bind_addr: BindAddr }
    ConnectConfig {
        url: String,
        token: Secret,
        token_file: Option<PathBuf>,
        tenant_id: String,
        timeout: HumanDuration,
        tunnels: usize,
        max_connections: Option<usize>,
        headers: ExtraHeaders,
        transport: Transport,
        proxy_url: Secret,
        tls: ClientTlsConfig,
    }
    InspectConfig {
        bind_addr: Option<BindAddr>,
        nodes: bool,
        disable: bool,
        max_body: ByteSize,
        memory: ByteSize,
        redact: Vec<String>,
        show_secrets: bool,
    }
    ListenerConfig {
        endpoint_id: String,
        addr: String,
        protocol: Protocol,
        proxy_protocol: Option<ProxyProtocol>,
        timeout: Option<HumanDuration>,
        access_log: Option<AccessLogConfig>,
        http_client: Option<HttpClientConfig>,
        tls: ClientTlsConfig,
        host_header: HostHeader,
        rewrite_responses: bool,
        lowercase_headers: bool,
        upgrades: Vec<String>,
        basic_auth: Option<Secret>,
        allow_ips: Vec<String>,
        logins: Vec<LoginConfig>,
        routes: Vec<RouteConfig>,
        priority: u8,
        health: Option<HealthConfig>,
    }
    LoginConfig { name: String, allow_emails: Vec<String> }
    RouteConfig { path: String, addr: String, strip_prefix: bool }
    Route { path: String, service: HttpAddr, host: Option<Authority>, strip_prefix: bool }
    HttpClientConfig {
        keep_alive_timeout: HumanDuration,
        idle_conn_timeout: HumanDuration,
        max_idle_conns: i64,
        disable_compression: bool,
    }
    Listener {
        endpoint: EndpointId,
        service: ServiceAddr,
        proxy_protocol: Option<ProxyProtocol>,
        timeout: HumanDuration,
        access_log: AccessLogConfig,
        http_client: HttpClientConfig,
        tls: ClientTlsConfig,
        host: Option<Authority>,
        rewrite_responses: bool,
        upgrades: Vec<String>,
        basic_auth: Option<Secret>,
        allow_ips: Vec<String>,
        logins: Vec<LoginConfig>,
        routes: Vec<Route>,
        priority: u8,
        health: Option<Health>,
    }
    HealthConfig {
        http: Option<HttpHealthConfig>,
        tcp: Option<TcpHealthConfig>,
        interval: HumanDuration,
        timeout: HumanDuration,
        healthy_after: u32,
        unhealthy_after: u32,
    }
    HttpHealthConfig { path: String, expect: String }
    Health {
        question: Question,
        interval: Duration,
        timeout: Duration,
        healthy_after: u32,
        unhealthy_after: u32,
    }
    HttpAddr { scheme: HttpScheme, place: Place, prefix: String }
    ForwardConfig { ports: Vec<PortConfig>, connect: ForwardConnectConfig, log: LogConfig }
    ForwardConnectConfig {
        url: String,
        token: Secret,
        token_file: Option<PathBuf>,
        timeout: HumanDuration,
        headers: ExtraHeaders,
        transport: Transport,
        proxy_url: Secret,
        tls: ClientTlsConfig,
    }
    PortConfig { addr: String, endpoint_id: String }
    Port { addr: BindAddr, endpoint: EndpointId }
}

variants! {
    Transport { Auto, Upgrade, Websocket }
    HostHeader { Keep, Service, Name(String) }
    Question { Http(PathAndQuery, String, (StatusCode, StatusCode)), Tcp }
    Protocol { Http, Tcp }
    ServiceAddr { Http(HttpAddr), Tcp(Place) }
    HttpScheme { Http, Https, H2c }
    Place { Tcp { host: String, port: u16 }, Unix(PathBuf) }
}

implements! {
    AgentConfig, ServerConfig, ConnectConfig, InspectConfig, ForwardConnectConfig, PortConfig
        => [ConfigValue];
    Transport, Protocol => [ConfigValue + Copy + Default + Eq];
    ListenerConfig, HttpClientConfig, HealthConfig, HttpHealthConfig => [ConfigValue + Eq];
    HostHeader, TcpHealthConfig => [ConfigValue + Default + Eq];
    Listener, Health, Question, ServiceAddr, HttpAddr, Place => [Clone + Debug + Eq + Send + Sync];
    HttpScheme => [Copy + Debug + Eq + Send + Sync];
    InvalidAddr => [Clone + Eq + Error + Send + Sync];
    ForwardConfig => [ConfigValue + Default];
    Port => [Clone + Debug + Send + Sync];
}

variants! {
    ProxyProtocol { V1, V2 }
}

implements! {
    AgentConfig, ForwardConfig => [ConfigSpec];
    ServerConfig, ConnectConfig, InspectConfig, HttpClientConfig, HealthConfig, HttpHealthConfig,
        ForwardConnectConfig => [Default];
    ExtraHeaders => [ConfigValue + Default];
    ProxyProtocol => [ConfigValue + Copy + Eq + FromStr];
    ServerUrl => [Clone + Debug + Display + Eq + FromStr<Err: Error> + Send + Sync];
    ServiceAddr, Place => [Display];
    HostHeader => [From<String>];
    String => [From<HostHeader>];
}

signatures! {
    AgentConfig::resolve => fn(&AgentConfig) -> Result<Vec<Listener>, Invalid>;
    ConnectConfig::parsed_url => fn(&ConnectConfig) -> Result<ServerUrl, Invalid>;
    ConnectConfig::parsed_proxy_url => fn(&ConnectConfig) -> Result<Option<ServerUrl>, Invalid>;
    ConnectConfig::shown_url => fn(&ConnectConfig) -> String;
    ForwardConfig::resolve => fn(&ForwardConfig) -> Result<Vec<Port>, Invalid>;
    ForwardConfig::connect => fn(&ForwardConfig) -> ConnectConfig;
    HttpAddr::authority => fn(&HttpAddr) -> Option<Authority>;
    HttpScheme::as_str => fn(HttpScheme) -> &'static str;
    InspectConfig::wanted => fn(&InspectConfig) -> Option<&BindAddr>;
    ListenerConfig::new => fn(String, &'static str, Protocol) -> ListenerConfig;
    ServerUrl::scheme => fn(&ServerUrl) -> &str;
    ServerUrl::host => fn(&ServerUrl) -> &str;
    ServerUrl::port => fn(&ServerUrl) -> u16;
    ServerUrl::authority => fn(&ServerUrl) -> String;
    ServerUrl::path => fn(&ServerUrl) -> &str;
    ServerUrl::has_user => fn(&ServerUrl) -> bool;
    ServerUrl::is_in_clear => fn(&ServerUrl) -> bool;
    ServerUrl::uri => fn(&ServerUrl) -> &Uri;
    parse_addr => fn(&str, Protocol) -> Result<ServiceAddr, InvalidAddr>;
}

#[test]
fn the_endpoint_shorthand_resolves_to_a_listener() {
    let config = AgentConfig { endpoints: vec!["web/localhost:4000".into()], ..AgentConfig::default() };
    let listeners = config.resolve().expect("the shorthand is valid");
    assert_eq!(listeners.len(), 1);
    assert_eq!(listeners[0].endpoint.as_str(), "web");
    assert_eq!(Ok(&listeners[0].service), parse_addr("localhost:4000", Protocol::Http).as_ref());
}
