//! The file with the keys of the plugin under development: its own, or a node's.

use std::path::Path;

use anyhow::Context as _;
use piko_gateway::config::Config;
use piko_plugin_host::PluginConfig;
use serde_yaml::Mapping;

use super::args::Args;
use crate::commands::plugin::local;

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
