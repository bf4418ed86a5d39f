//! Types of other workspace crates that appear in the agent's signatures and configuration.
//!
//! The gateway exposes most of them too; its test covers only the remainder.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderValue};
use piko_net::ProxyProtocol;
use piko_net::tls::{ClientTlsConfig, TlsError};
use piko_telemetry::access_log::{AccessLogConfig, HeaderLists, Side};
use piko_telemetry::log::{LogConfig, LogFormat};
use piko_telemetry::traces::{
    Attribute, Context, Event, Kind, Parent, Span, Traces, TracesConfig, TracesProtocol, Value,
};
use piko_tunnel::io::BoxIo;
use piko_tunnel::{SessionError, TunnelConfig};
use piko_units::{BindAddr, ByteSize, ConfigSpec, HumanDuration, Invalid, InvalidValue, Secret};
use piko_wire::{EndpointId, InvalidEndpoint, InvalidNode, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use crate::ConfigValue;

fields! {
    Invalid { key: String, message: String }
    ClientTlsConfig {
        root_cas: Option<PathBuf>,
        cert: Option<PathBuf>,
        key: Option<PathBuf>,
        server_name: String,
        insecure_skip_verify: bool,
    }
    TunnelConfig {
        stream_window: ByteSize,
        connection_window: ByteSize,
        stall_timeout: HumanDuration,
        ping_interval: HumanDuration,
        ping_timeout: HumanDuration,
    }
    AccessLogConfig {
        level: String,
        fields: Vec<String>,
        min_status: u16,
        sample_one_in: u32,
        request_headers: HeaderLists,
        response_headers: HeaderLists,
        disable: bool,
    }
    HeaderLists { allow_list: Vec<String>, block_list: Vec<String> }
    LogConfig { level: String, format: LogFormat, subsystems: Vec<String> }
    TracesConfig {
        endpoint: String,
        protocol: TracesProtocol,
        sample_ratio: f64,
        service_name: String,
        headers: BTreeMap<String, Secret>,
        tls: ClientTlsConfig,
    }
    Span {
        context: Context,
        parent: Option<Parent>,
        kind: Kind,
        name: _,
        start: SystemTime,
        end: SystemTime,
        attributes: Vec<Attribute>,
        events: Vec<Event>,
        failure: Option<&'static str>,
    }
    Context { trace: u128, span: u64, sampled: bool }
    Parent { span: u64, remote: bool }
    Event { name: &'static str, at: SystemTime, attributes: Vec<Attribute> }
}

variants! {
    InvalidEndpoint { Empty, TooLong(usize), Character(char) }
    TlsError { File { path: PathBuf, message: String }, Pair(tokio_rustls::rustls::Error) }
    SessionError {
        HandshakeTimeout(Duration),
        Closed,
        Dead(Duration),
        NotControl(String),
        ControlRefused(u16),
        ControlTooLong(usize),
        ControlMalformed(serde_json::Error),
        ControlStuck(Duration),
        Http2(h2::Error),
    }
    Side { Node, Agent }
    LogFormat { Auto, Text, Json, Logfmt }
    TracesProtocol { Grpc, Http }
    Kind { Server, Client }
    Value { Text(_), Number(i64) }
}

implements! {
    Invalid, Value, Event => [Clone + Debug + Eq + Send + Sync];
    InvalidValue, InvalidEndpoint, InvalidNode => [Clone + Eq + Error + Send + Sync];
    ClientTlsConfig, HeaderLists => [ConfigValue + Default + Eq];
    TlsError, SessionError => [Error + Send + Sync];
    TunnelConfig, LogConfig, TracesConfig => [ConfigValue];
    AccessLogConfig => [ConfigValue + Eq];
    Side, Context, Parent, Kind => [Copy + Debug + Eq + Send + Sync];
    LogFormat, TracesProtocol => [ConfigValue + Copy + Default + Eq];
    Traces => [Clone + Debug + Default + Send + Sync];
    Span => [Clone + Debug + PartialEq + Send + Sync];
}

fields! {
    ByteSize { 0: u64 }
}

implements! {
    TunnelConfig, AccessLogConfig, LogConfig, TracesConfig => [Default];
    HumanDuration => [ConfigValue + Copy + Default + Display + FromStr<Err = InvalidValue> + Ord];
    ByteSize => [ConfigValue + Copy + Display + FromStr<Err = InvalidValue> + Ord];
    BindAddr => [ConfigValue + Display + Eq + FromStr<Err = InvalidValue>];
    Secret => [ConfigValue + Default + Display + Eq + From<String> + FromStr<Err: Error>];
    Duration => [From<HumanDuration>];
    EndpointId, NodeId => [Clone + Debug + DeserializeOwned + Display + Hash + Ord + Serialize + Send + Sync];
    EndpointId => [AsRef<str> + Borrow<str> + FromStr<Err = InvalidEndpoint>];
    NodeId => [FromStr<Err = InvalidNode> + PartialEq<str>];
    BoxIo => [AsyncRead + AsyncWrite + Send + Unpin];
}

signatures! {
    HumanDuration::secs => fn(u64) -> HumanDuration;
    HumanDuration::millis => fn(u64) -> HumanDuration;
    HumanDuration::get => fn(HumanDuration) -> Duration;
    HumanDuration::limit => fn(HumanDuration) -> Option<Duration>;
    BindAddr::socket => fn(&BindAddr) -> SocketAddr;
    Secret::expose => fn(&Secret) -> &str;
    Secret::is_empty => fn(&Secret) -> bool;
    Invalid::new => fn(String, &'static str) -> Invalid;
    EndpointId::as_str => fn(&EndpointId) -> &str;
    EndpointId::is_wildcard => fn(&EndpointId) -> bool;
    NodeId::as_str => fn(&NodeId) -> &str;
    NodeId::unnamed => fn() -> NodeId;
    ProxyProtocol::header => fn(ProxyProtocol, Option<SocketAddr>, u16) -> Vec<u8>;
    ClientTlsConfig::validate => fn(&ClientTlsConfig, &str) -> Result<(), Invalid>;
    TunnelConfig::validate => fn(&TunnelConfig) -> Result<(), Invalid>;
    AccessLogConfig::validate => fn(&AccessLogConfig, &str, Side) -> Result<(), Invalid>;
    HeaderLists::show => fn(&HeaderLists, &HeaderMap) -> Option<String>;
    LogConfig::validate => fn(&LogConfig) -> Result<(), Invalid>;
    TracesConfig::validate => fn(&TracesConfig) -> Result<(), Invalid>;
    Traces::new => fn(f64) -> (Traces, mpsc::Receiver<Span>);
    Traces::set_ratio => fn(&Traces, f64);
    Traces::take_lost => fn(&Traces) -> u64;
    Traces::is_on => fn(&Traces) -> bool;
    Context::of => fn(&HeaderMap) -> Option<Context>;
    Context::write => fn(&Context) -> HeaderValue;
}

fn config_spec<T: ConfigSpec>(config: &T) {
    let _aliases: &[(&str, &str)] = T::ALIASES;
    let _valid: Result<(), Invalid> = config.validate();
    let _warnings: Vec<String> = config.warnings();
}

fn wildcards(endpoint: &EndpointId) -> Vec<String> {
    endpoint.wildcards().collect()
}

#[test]
fn units_parse_from_text() {
    assert_eq!("1m30s".parse::<HumanDuration>(), Ok(HumanDuration::secs(90)));
    assert_eq!("16MiB".parse::<ByteSize>(), Ok(ByteSize(16 << 20)));
    assert_eq!(Secret::from(String::from("token")).to_string(), Secret::SHOWN);
}
