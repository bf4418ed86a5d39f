//! Types of other workspace crates that appear in the gateway's signatures and configuration.
//!
//! The agent's `public_api` test covers the types that both crates expose.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;

use piko_auth::{AuthConfig, JwksConfig, KeyError};
use piko_net::tls::ServerTlsConfig;
use piko_plugin_host::{HostError, Isolation, LoadError, OnError, PluginConfig, ReloadCounts};
use piko_units::{ByteSize, HumanDuration, Invalid, Secret};
use piko_wire::{EndpointId, EndpointKey, InvalidEndpoint, TenantId};
use serde_yaml::Value;

use crate::ConfigValue;

fields! {
    AuthConfig {
        hmac_secret_key: Secret,
        rsa_public_key: String,
        ecdsa_public_key: String,
        audience: String,
        issuer: String,
        disable_disconnect_on_expiry: bool,
        allow_all_endpoints: bool,
        forward_authorization: bool,
        jwks: JwksConfig,
    }
    JwksConfig {
        endpoint: String,
        cache_ttl: HumanDuration,
        stale_ttl: HumanDuration,
        timeout: HumanDuration,
    }
    KeyError { key: &'static str }
    ServerTlsConfig { cert: Option<PathBuf>, key: Option<PathBuf>, client_cas: Option<PathBuf> }
    PluginConfig {
        name: String,
        path: PathBuf,
        sha256: String,
        endpoints: Vec<String>,
        config: Value,
        on_error: OnError,
        timeout: HumanDuration,
        memory: ByteSize,
        isolation: Isolation,
        max_instances: u32,
        wait_until_loaded: bool,
    }
    ReloadCounts { loaded: usize, total: usize }
    EndpointKey { tenant: Option<TenantId>, endpoint: EndpointId }
}

variants! {
    OnError { Deny, Allow }
    Isolation { Pooled, PerRequest }
    HostError {
        Engine(String),
        Cache { path: PathBuf, source: io::Error },
        Plugin { index: usize, name: String, path: PathBuf, source: LoadError },
    }
    LoadError {
        Read(io::Error),
        TooLarge(u64),
        Digest { want: String, got: String },
        NotWasm,
        CoreModule,
        Compile(String),
        Import { name: String, hint: String },
        World { missing: &'static str, exports: Vec<String> },
        Link(String),
        Refused(String),
        Init(String),
    }
}

implements! {
    AuthConfig => [ConfigValue + Default + PartialEq];
    JwksConfig, PluginConfig => [ConfigValue + PartialEq];
    KeyError, HostError, LoadError => [Error + Send + Sync];
    ServerTlsConfig => [ConfigValue + Default + Eq];
    OnError, Isolation => [ConfigValue + Copy + Default + Eq];
    ReloadCounts => [Debug + Eq + Send + Sync];
    EndpointKey => [Clone + Debug + Hash + Ord + Send + Sync];
    TenantId => [Clone + Hash + Ord + Send + Sync];
}

implements! {
    JwksConfig => [Default];
    EndpointKey, TenantId => [Display + FromStr];
}

signatures! {
    AuthConfig::is_enabled => fn(&AuthConfig) -> bool;
    AuthConfig::validate => fn(&AuthConfig, &str) -> Result<(), Invalid>;
    ServerTlsConfig::validate => fn(&ServerTlsConfig, &str) -> Result<(), Invalid>;
    PluginConfig::new => fn(String, PathBuf) -> PluginConfig;
    PluginConfig::validate => fn(&[PluginConfig]) -> Result<(), Invalid>;
    EndpointKey::within => fn(Option<&TenantId>, &str) -> Result<EndpointKey, InvalidEndpoint>;
    TenantId::as_str => fn(&TenantId) -> &str;
}

#[test]
fn an_endpoint_key_parses_with_its_tenant() {
    let key: EndpointKey = "acme/web".parse().expect("the key is valid");
    assert_eq!(key.tenant.as_ref().map(TenantId::as_str), Some("acme"));
    assert_eq!(key.endpoint.as_str(), "web");
}
