//! Plugin checks: compiles and initializes each plugin as a node would.

use std::sync::Arc;

use piko_plugin_host::{Host, HostError, HostOptions, PluginConfig, When, default_cache};

use super::finding::Finding;
use crate::commands::support::process;
use crate::commands::support::static_directory::StaticDirectory;

/// Adds the findings for `plugins`, which pairs each with its key.
pub(super) fn check(plugins: &[(String, PluginConfig)], all: &mut Vec<Finding>) {
    // Skip plugins that are already reported as unreadable.
    let is_readable = |(key, _): &&(String, _)| all.iter().all(|finding| finding.key != *key);
    let readable: Vec<_> = plugins.iter().filter(is_readable).collect();
    all.extend(load(&readable));
}

/// Loads each plugin separately, so that every invalid one is reported.
fn load(plugins: &[&(String, PluginConfig)]) -> Vec<Finding> {
    if plugins.is_empty() {
        return Vec::new();
    }
    // Use a separate thread, because the caller may already be inside a runtime.
    let load = || process::block_on_current_thread(load_each(plugins))?;
    let loaded = std::thread::scope(|scope| scope.spawn(load).join());
    let loaded = loaded.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    loaded.unwrap_or_else(|e| vec![Finding::new("plugins", format!("cannot be checked: {e:#}"))])
}

async fn load_each(plugins: &[&(String, PluginConfig)]) -> anyhow::Result<Vec<Finding>> {
    // Not `plugin_cache_dir`: it must belong to the node's user, and this command often runs as another.
    let options = HostOptions::new(Arc::new(StaticDirectory::default()), default_cache());
    let host = Host::start(options, &[]).await?;
    let mut findings = Vec::new();
    for (key, plugin) in plugins {
        match host.take(std::slice::from_ref(plugin), When::Reload).await {
            Ok(_) => {}
            Err(HostError::Plugin { name, path, source, .. }) => {
                findings.push(Finding::new(key, format!("plugin {name:?}: {} {source}", path.display())));
            }
            Err(e) => return Err(e.into()),
        }
    }
    Ok(findings)
}
