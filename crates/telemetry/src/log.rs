//! Log configuration and the count of dropped lines. The binary installs the subscriber.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use piko_units::Invalid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Subsystem names of Piko in Go, and the equivalent log targets.
const GO_SUBSYSTEMS: [(&[&str], &[&str]); 7] = [
    (&["proxy.access", "proxy.http.access", "proxy.tcp.access"], &["piko::access"]),
    (
        &["proxy", "proxy.http", "proxy.tcp"],
        &[
            "piko_gateway::ingress",
            "piko_gateway::downstream",
            "piko_gateway::proxy",
            "piko_agent",
            "piko_service",
        ],
    ),
    (&["upstream"], &["piko_gateway::upstream"]),
    (&["admin"], &["piko_gateway::admin"]),
    (&["cluster", "gossip"], &["piko_gateway::cluster", "piko_cluster"]),
    // The agent includes its HTTP client.
    (&["client", "forwarder", "piko_agent"], &["piko_agent", "piko_service"]),
    (&["main", "server"], &["piko::commands", "piko_gateway::node"]),
];

/// Modules that earlier releases had in `piko_gateway`, and the log targets that contain their lines.
const MOVED_MODULES: [(&[&str], &str); 10] = [
    (&["certificates"], "piko_gateway::replicated::certificates"),
    (&["claims"], "piko_gateway::replicated::reservations"),
    (&["revocation"], "piko_gateway::replicated::revocation"),
    (&["policy"], "piko_policy"),
    (&["trust"], "piko_gateway::cluster::trust"),
    (&["ports", "reload", "shutdown", "node::membership"], "piko_gateway::node"),
    (&["data_dir", "tls", "watchdog", "workers"], "piko_gateway::runtime"),
    (&["upstream::lanes", "upstream::outage"], "piko_gateway::upstream::session"),
    (&["upstream::rebalance", "upstream::serve"], "piko_gateway::upstream::port"),
    (&["upstream::renew", "upstream::replaced", "upstream::tunnel"], "piko_gateway::upstream"),
];

/// Logging.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// `debug`, `info`, `warn` or `error`.
    #[serde(deserialize_with = "lowercase")]
    pub level: String,
    /// `text`, `json`, `logfmt`, or `auto`: text on a terminal, otherwise JSON.
    pub format: LogFormat,
    /// Modules to log at `debug` level, regardless of `level`.
    pub subsystems: Vec<String>,
}

/// The log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Text on a terminal, otherwise JSON.
    #[default]
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
    /// `key=value`.
    Logfmt,
}

/// Process-wide, like stderr.
static LOST: AtomicU64 = AtomicU64::new(0);

/// The number of log lines that this process dropped because the reader was too slow or a write failed.
pub fn lost() -> u64 {
    LOST.load(Relaxed)
}

/// Records dropped log lines.
pub fn count_lost(lines: u64) {
    LOST.fetch_add(lines, Relaxed);
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig { level: "info".into(), format: LogFormat::Auto, subsystems: Vec::new() }
    }
}

impl LogConfig {
    /// The log targets of `subsystems`, with the names of Piko in Go and of earlier releases translated.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        self.subsystems.iter().flat_map(|name| subsystem_targets(name))
    }

    /// Checks the level, and that each subsystem is a module path.
    pub fn validate(&self) -> Result<(), Invalid> {
        check_level("log.level", &self.level)?;
        let is_word =
            |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let is_go = |name: &str| GO_SUBSYSTEMS.iter().any(|(names, _)| names.contains(&name));
        match self.subsystems.iter().position(|path| !is_go(path) && !path.split("::").all(is_word)) {
            None => Ok(()),
            Some(i) => {
                let message = format!(
                    "{:?} is not a module path; write it like piko_gateway::proxy, without a level",
                    self.subsystems[i]
                );
                Err(Invalid::new(format!("log.subsystems[{i}]"), message))
            }
        }
    }
}

fn subsystem_targets(name: &str) -> Vec<&str> {
    if let Some((_, targets)) = GO_SUBSYSTEMS.iter().find(|(names, _)| names.contains(&name)) {
        return targets.to_vec();
    }
    let mut targets = vec![name];
    targets.extend(moved_target(name));
    targets
}

/// Returns the target that has taken over log lines of the module `name`.
fn moved_target(name: &str) -> Option<&'static str> {
    if name == "piko_gateway" {
        return Some("piko_policy");
    }
    let path = name.strip_prefix("piko_gateway::")?;
    let contains_path = |module: &&str| {
        path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    let (_, target) = MOVED_MODULES.iter().find(|(modules, _)| modules.iter().any(contains_path))?;
    Some(target)
}

/// Reads a level in any case. Logs write it as `INFO`.
pub(crate) fn lowercase<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(String::deserialize(deserializer)?.to_ascii_lowercase())
}

/// Checks that `level`, the value of `key`, is a supported log level.
pub fn check_level(key: &str, level: &str) -> Result<(), Invalid> {
    match level {
        "debug" | "info" | "warn" | "error" => Ok(()),
        other => {
            Err(Invalid::new(key, format!("unsupported level: {other:?}; use debug, info, warn or error")))
        }
    }
}
