//! The keys of the log, and how many of its lines were lost. The program that has one sets it up.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use piko_units::Invalid;

/// The subsystems of Piko in Go, and the targets that log the same here.
const GO_SUBSYSTEMS: [(&[&str], &[&str]); 7] = [
    (&["proxy.access", "proxy.http.access", "proxy.tcp.access"], &["piko::access"]),
    (&["proxy", "proxy.http", "proxy.tcp"], &["piko_gateway::proxy", "piko_agent"]),
    (&["upstream"], &["piko_gateway::upstream"]),
    (&["admin"], &["piko_gateway::admin"]),
    (&["cluster", "gossip"], &["piko_gateway::cluster", "piko_cluster"]),
    (&["client", "forwarder"], &["piko_agent"]),
    (&["main", "server"], &["piko::commands", "piko_gateway::node"]),
];

/// Log lines.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// `debug`, `info`, `warn` or `error`.
    pub level: String,
    /// `text` for people, `json` or `logfmt` for machines; `auto`: text at a terminal, else JSON.
    pub format: LogFormat,
    /// Modules to log from `debug` on, whatever `level` says.
    pub subsystems: Vec<String>,
}

/// How lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Text at a terminal, else JSON.
    #[default]
    Auto,
    /// For people.
    Text,
    /// An object a line.
    Json,
    /// `key=value`.
    Logfmt,
}

/// One a process, as stderr is: the log belongs to no node.
static LOST: AtomicU64 = AtomicU64::new(0);

/// Log lines of this process that were lost: whoever reads them was too slow, or they could not be written.
pub fn lost() -> u64 {
    LOST.load(Relaxed)
}

/// Counts lines that were lost.
pub fn count_lost(lines: u64) {
    LOST.fetch_add(lines, Relaxed);
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig { level: "info".into(), format: LogFormat::Auto, subsystems: Vec::new() }
    }
}

impl LogConfig {
    /// The log targets of `subsystems`, with the names of Piko in Go translated.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        self.subsystems.iter().flat_map(|name| {
            let go = GO_SUBSYSTEMS.iter().find(|(names, _)| names.contains(&name.as_str()));
            go.map_or_else(|| vec![name.as_str()], |(_, targets)| targets.to_vec())
        })
    }

    /// Is the level one of four, and each subsystem a module's path?
    pub fn validate(&self) -> Result<(), Invalid> {
        check_level("log.level", &self.level)?;
        let is_word =
            |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let is_go = |name: &str| GO_SUBSYSTEMS.iter().any(|(names, _)| names.contains(&name));
        match self.subsystems.iter().position(|path| !is_go(path) && !path.split("::").all(is_word)) {
            None => Ok(()),
            Some(i) => {
                let message = format!(
                    "{:?} is no module; write it like piko_gateway::proxy, without a level",
                    self.subsystems[i]
                );
                Err(Invalid::new(format!("log.subsystems[{i}]"), message))
            }
        }
    }
}

/// Is `level`, the value of `key`, one of four?
pub fn check_level(key: &str, level: &str) -> Result<(), Invalid> {
    match level {
        "debug" | "info" | "warn" | "error" => Ok(()),
        other => {
            Err(Invalid::new(key, format!("unsupported level: {other:?}; use debug, info, warn or error")))
        }
    }
}
