//! Plugin status reporting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::Serialize;
use wildmatch::WildMatch;

use super::Host;
use super::slot::Slot;
use crate::config::OnError;
use crate::node::directory::Directory;
use crate::version::Version;

/// Maximum endpoints compared with one pattern.
const MAX_SCANNED: usize = 100_000;

/// A plugin as `/status/plugins` shows it.
#[derive(Debug, Serialize)]
pub struct PluginStatus {
    name: String,
    path: String,
    /// The number of versions loaded since the node started.
    version: u64,
    digest: String,
    /// The plugin's state: `active`, `failing` (circuit breaker open for a client), `stale` (a newer file was
    /// rejected), `loading` (not compiled yet) or `refused` (no file has loaded).
    state: &'static str,
    size: usize,
    hooks: Vec<&'static str>,
    /// The version of `piko:plugin` that it implements.
    #[serde(skip_serializing_if = "Option::is_none")]
    contract: Option<&'static str>,
    backends: Vec<String>,
    /// Calls that wait for a backend or the store.
    waiting: i64,
    endpoints: Vec<String>,
    /// The patterns in `endpoints` that match no endpoint with an upstream. A typo there leaves an endpoint unguarded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unmatched_endpoints: Vec<String>,
    on_error: OnError,
    instances: i64,
    memory_bytes: i64,
    calls: u64,
    denials: u64,
    errors: BTreeMap<&'static str, u64>,
    log_lines_dropped: u64,
    /// The reason the newest file was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused: Option<String>,
    /// The interfaces it imports, with their versions.
    imports: Vec<String>,
}

impl Host {
    /// The smallest `timeout` that would have allowed every call since the last use of this method.
    pub fn take_needed_timeout(&self) -> Duration {
        let take = |version: &Arc<Version>| version.shared.needed_timeout_us.swap(0, Relaxed);
        Duration::from_micros(self.current().plugins.iter().map(take).max().unwrap_or_default())
    }

    /// The status of every plugin, in chain order.
    pub fn status(&self) -> Vec<PluginStatus> {
        let show = |slot: &Slot| {
            let version = &slot.version;
            let shared = &slot.version.shared;
            let compiled = version.compiled();
            PluginStatus {
                name: version.config.name.clone(),
                path: version.config.shown_path().display().to_string(),
                version: slot.number,
                digest: compiled.map(|compiled| compiled.digest.clone()).unwrap_or_default(),
                state: state_of(slot),
                size: compiled.map_or(0, |compiled| compiled.size),
                hooks: version.hooks.names(),
                contract: compiled.map(|compiled| compiled.contract.version()),
                backends: version.config.backends.keys().cloned().collect(),
                waiting: shared.waiting.get(),
                endpoints: version.config.endpoints.clone(),
                unmatched_endpoints: unmatched(&version.config.endpoints, &*self.env.directory),
                on_error: version.config.on_error,
                instances: shared.instances.get(),
                memory_bytes: shared.memory.get(),
                calls: shared.total_calls(),
                denials: shared.denials.get(),
                errors: shared.failure_counts().collect(),
                log_lines_dropped: shared.log_limiter.dropped(),
                refused: slot.refused.clone(),
                imports: compiled.map(|compiled| compiled.imports.clone()).unwrap_or_default(),
            }
        };
        let slots = self.slots.lock().clone();
        slots.iter().map(show).collect()
    }
}

/// The value of [`PluginStatus::state`].
fn state_of(slot: &Slot) -> &'static str {
    match (&slot.version.pool, &slot.refused) {
        (None, None) => "loading",
        (None, Some(_)) => "refused",
        (Some(pool), _) if pool.admission.breaker.is_open() => "failing",
        (Some(_), Some(_)) => "stale",
        (Some(_), None) => "active",
    }
}

/// The patterns that match no endpoint with an upstream.
fn unmatched(patterns: &[String], directory: &dyn Directory) -> Vec<String> {
    let is_matched = |pattern: &str| {
        // `upstreams` also covers names that a wildcard listener serves.
        if pattern == "*" || directory.upstreams(pattern) > 0 {
            return true;
        }
        let Some((prefix, _)) = pattern.split_once(['*', '?']) else { return false };
        let glob = WildMatch::new(pattern);
        directory.endpoints(prefix, MAX_SCANNED).iter().any(|endpoint| glob.matches(endpoint))
    };
    patterns.iter().filter(|pattern| !is_matched(pattern)).cloned().collect()
}
