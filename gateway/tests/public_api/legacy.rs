//! Paths and methods from release f304093 that remain available.

#![allow(deprecated, reason = "the deprecated paths are under test")]

use std::convert::identity;

use piko_gateway::config::Config;
use piko_gateway::plugin_host::{HostError, PluginConfig, Reloaded};
use piko_gateway::{auth, node, plugin_host, tls, workers};

// Each old path names the same type as its replacement.
signatures! {
    identity => fn(node::Node) -> piko_gateway::Node;
    identity => fn(node::LocalAddrs) -> piko_gateway::LocalAddrs;
    identity => fn(node::StartError) -> piko_gateway::StartError;
    identity => fn(workers::Workers) -> piko_gateway::Workers;
    identity => fn(tls::PortTlsError) -> tls::PortTlsError;
    identity => fn(auth::AuthConfig) -> piko_auth::AuthConfig;
    identity => fn(auth::JwksConfig) -> piko_auth::JwksConfig;
    identity => fn(auth::KeyError) -> piko_auth::KeyError;
    identity => fn(plugin_host::Isolation) -> piko_plugin_host::Isolation;
    identity => fn(plugin_host::LoadError) -> piko_plugin_host::LoadError;
    identity => fn(plugin_host::OnError) -> piko_plugin_host::OnError;
    identity => fn(plugin_host::Found) -> piko_plugin_host::ComponentInfo;
}

async fn reload_plugins(node: &node::Node, plugins: &[PluginConfig]) -> Result<Reloaded, HostError> {
    node.reload_plugins(plugins).await
}

#[test]
fn old_paths_build_a_configuration() {
    let config = Config { plugins: vec![PluginConfig::new("keys", "api-key.wasm")], ..Config::default() };
    assert_eq!(config.plugins[0].on_error, plugin_host::OnError::Deny);
    assert_eq!(config.upstream.auth, auth::AuthConfig::default());
}
