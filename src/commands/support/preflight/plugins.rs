//! Plugin checks: compiles and initializes each plugin as a node would.

use std::sync::Arc;

use piko_plugin_host::{
    AuthMethods, Builtin, Host, HostError, HostOptions, LoadError, PluginConfig, SecretConfig, When,
    default_cache,
};

use super::finding::Finding;
use crate::commands::support::process;
use crate::commands::support::static_directory::StaticDirectory;

/// Stands in for a secret of another machine. It is valid base64, which `webhook-signature` may require, and long enough
/// for `share-link`.
const PLACEHOLDER: &str = "cGxhY2Vob2xkZXIgZm9yIHRoZSBzZWNyZXQgb2YgYW5vdGhlciBtYWNoaW5l";

/// Adds the findings for `plugins`, which pairs each with its key. Unless `live`, only built-in plugins are loaded.
pub(super) fn check(
    plugins: &[(String, PluginConfig)],
    methods: &AuthMethods,
    live: bool,
    all: &mut Vec<Finding>,
) {
    // Skip plugins that are already reported as unreadable.
    let readable = plugins.iter().filter(|(key, _)| all.iter().all(|finding| finding.key != *key));
    let selected: Vec<_> = if live {
        readable.cloned().collect()
    } else {
        readable.filter_map(|(key, plugin)| Some((key.clone(), portable(plugin)?))).collect()
    };
    all.extend(load(&selected, methods));
}

/// A built-in plugin without the files and variables of the machine that it is meant for.
fn portable(plugin: &PluginConfig) -> Option<PluginConfig> {
    Builtin::find(&plugin.path).ok()??;
    let mut plugin = plugin.clone();
    plugin.files.clear();
    for backend in plugin.backends.values_mut() {
        backend.tls = Default::default();
    }
    for secret in plugin.secrets.values_mut() {
        *secret = SecretConfig { value: Some(PLACEHOLDER.to_owned().into()), ..SecretConfig::default() };
    }
    Some(plugin)
}

/// Loads each plugin separately, so that every invalid one is reported.
fn load(plugins: &[(String, PluginConfig)], methods: &AuthMethods) -> Vec<Finding> {
    if plugins.is_empty() {
        return Vec::new();
    }
    // Use a separate thread, because the caller may already be inside a runtime.
    let load = || process::block_on_current_thread(load_each(plugins, methods))?;
    let loaded = std::thread::scope(|scope| scope.spawn(load).join());
    let loaded = loaded.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    loaded.unwrap_or_else(|e| vec![Finding::new("plugins", format!("cannot be checked: {e:#}"))])
}

async fn load_each(
    plugins: &[(String, PluginConfig)],
    methods: &AuthMethods,
) -> anyhow::Result<Vec<Finding>> {
    // Not `plugin_cache_dir`: it must belong to the node's user, and this command often runs as another.
    let options = HostOptions::new(Arc::new(StaticDirectory::default()), default_cache());
    let host = Host::start(options, &[]).await?;
    let mut findings = Vec::new();
    for (key, plugin) in plugins {
        match host.take_with_methods(std::slice::from_ref(plugin), methods.clone(), When::Reload).await {
            Ok(_) => {}
            Err(HostError::Plugin { name, path, source, .. }) => {
                let finding = Finding::new(key, format!("plugin {name:?}: {} {source}", path.display()));
                // A node may expand the reference to a valid value.
                let has_reference =
                    serde_yaml::to_string(&plugin.config).is_ok_and(|text| text.contains("${"));
                let is_invalid = matches!(source, LoadError::Refused(_)) && !has_reference
                    || matches!(source, LoadError::Grant(reason) if reason.contains("on-authenticate"));
                findings.push(if is_invalid { finding.anywhere() } else { finding });
            }
            Err(e) => return Err(e.into()),
        }
    }
    Ok(findings)
}
