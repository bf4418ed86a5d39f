//! The file with the keys of the plugin under development: its own, or a node's.

use std::path::Path;

use anyhow::Context as _;
use piko_gateway::config::{AccessConfig, AuthMethodConfig, Config, EndpointConfig, PluginRuleConfig};
use piko_plugin_host::{ComponentInfo, PluginConfig};
use serde_yaml::Mapping;

use super::args::Args;
use crate::commands::plugin::{inspect, local};

const DEFAULT_KEYS: &str = "dev.yaml";

pub(super) fn file(args: &Args) -> &Path {
    args.node.as_deref().or(args.keys.as_deref()).unwrap_or(Path::new(DEFAULT_KEYS))
}

/// Reads the configuration of a node that runs the component `wasm`.
pub(super) fn read(args: &Args, wasm: &Path) -> anyhow::Result<Config> {
    let Some(node) = &args.node else {
        return Ok(Config { plugins: vec![read_keys(args, wasm)?], ..Config::default() });
    };
    let mut config = local::config::read(node)?;
    local::config::substitute(&mut config, wasm).with_context(|| node.display().to_string())?;
    Ok(config)
}

/// Makes a plugin that authenticates the only method of its endpoints, since no node's file is there to name it.
pub(super) async fn name_in_any_of(config: &mut Config, wasm: &Path) {
    // The node reports an invalid component when it loads it.
    let Ok(ComponentInfo { hooks, .. }) = inspect::component(wasm).await else { return };
    if !hooks.authenticates() {
        return;
    }
    for plugin in &config.plugins {
        let mut rule = PluginRuleConfig::default();
        rule.name.clone_from(&plugin.name);
        let method = AuthMethodConfig { plugin: Some(rule), ..AuthMethodConfig::default() };
        let access = AccessConfig { any_of: Some(vec![method]), ..AccessConfig::default() };
        let entry = EndpointConfig { access: Some(access), ..EndpointConfig::default() };
        config
            .proxy
            .endpoints
            .extend(plugin.endpoints.iter().map(|pattern| (pattern.clone(), entry.clone())));
    }
}

fn read_keys(args: &Args, wasm: &Path) -> anyhow::Result<PluginConfig> {
    let file = file(args);
    let read = || {
        let mut keys = Mapping::new();
        if args.keys.is_some() || file.exists() {
            let parsed: Option<Mapping> = serde_yaml::from_str(&std::fs::read_to_string(file)?)?;
            keys = parsed.unwrap_or_default();
        }
        keys.entry("name".into()).or_insert_with(|| "dev".into());
        keys.insert("path".into(), wasm.to_string_lossy().as_ref().into());
        // A digest would match only one build.
        keys.remove("sha256");
        // Through text, which unlike a `Value` lets errors name the key.
        anyhow::Ok(serde_yaml::from_str(&serde_yaml::to_string(&keys)?)?)
    };
    read().with_context(|| file.display().to_string())
}
