//! One entry of `plugins:` in a node's configuration.

use std::path::PathBuf;

use piko_units::{ByteSize, HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_yaml::Value;

use crate::builtin::Builtin;
use crate::limits::{MAX_CONFIGURED, MAX_INSTANCES, MAX_MEMORY, MAX_PLUGINS};

/// A plugin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PluginConfig {
    /// Name in logs, metrics and status output. Must be unique on the node.
    pub name: String,
    /// The component: a `.wasm` file, or `builtin:NAME` for one that `piko plugin list` shows.
    pub path: PathBuf,
    /// Required SHA-256 of the file, in hexadecimal. Empty: not checked.
    #[serde(default)]
    pub sha256: String,
    /// Endpoint patterns that the plugin applies to, matched after earlier plugins have run. `*` matches any text.
    #[serde(default = "default_endpoints")]
    pub endpoints: Vec<String>,
    /// Value passed to `init`: text unchanged, a mapping as JSON.
    #[serde(default)]
    #[schemars(with = "serde_json::Value")]
    pub config: Value,
    /// Action if the plugin fails: `deny` (respond with 503) or `allow` (skip the plugin).
    #[serde(default)]
    pub on_error: OnError,
    /// CPU time limit for one call.
    #[serde(default = "default_timeout")]
    pub timeout: HumanDuration,
    /// Memory limit per instance.
    #[serde(default = "default_memory")]
    pub memory: ByteSize,
    /// `pooled` reuses instances. `per_request` creates one for each request, at 15 times the cost.
    #[serde(default)]
    pub isolation: Isolation,
    /// Maximum instances, and so maximum concurrent calls. Further requests wait for a free instance.
    #[serde(default = "default_max_instances")]
    pub max_instances: u32,
    /// Delay node startup until the plugin is compiled, which takes up to half a minute the first time for JavaScript
    /// and Python. If `false`, the node becomes ready at once and `on_error` applies until the plugin is loaded.
    #[serde(default = "default_true")]
    pub wait_until_loaded: bool,
}

/// The action if a plugin fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnError {
    /// Reject the request with 503.
    #[default]
    Deny,
    /// Skip the plugin and continue.
    Allow,
}

/// Instance reuse across requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    /// An instance serves many requests, one at a time.
    #[default]
    Pooled,
    /// An instance serves one request.
    PerRequest,
}

fn default_endpoints() -> Vec<String> {
    vec!["*".into()]
}

fn default_timeout() -> HumanDuration {
    HumanDuration::millis(10)
}

/// A JavaScript instance grows to 24 MB before it is replaced. This is only a limit: Rust plugins use about 1 MB.
fn default_memory() -> ByteSize {
    ByteSize(64 << 20)
}

fn default_max_instances() -> u32 {
    16
}

fn default_true() -> bool {
    true
}

impl PluginConfig {
    /// Creates a configuration with default settings.
    pub fn new(name: impl Into<String>, path: impl Into<PathBuf>) -> Self {
        PluginConfig {
            name: name.into(),
            path: path.into(),
            sha256: String::new(),
            endpoints: default_endpoints(),
            config: Value::Null,
            on_error: OnError::Deny,
            timeout: default_timeout(),
            memory: default_memory(),
            isolation: Isolation::Pooled,
            max_instances: default_max_instances(),
            wait_until_loaded: true,
        }
    }

    /// The argument for `init`.
    pub(crate) fn init_text(&self) -> Result<String, String> {
        match &self.config {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text.clone()),
            other => serde_json::to_string(other).map_err(|e| format!("cannot be written as JSON: {e}")),
        }
    }

    /// Validates a plugin list without opening files.
    pub fn validate(plugins: &[PluginConfig]) -> Result<(), Invalid> {
        if plugins.len() > MAX_PLUGINS {
            return Err(Invalid::new("plugins", format!("at most {} plugins", MAX_PLUGINS)));
        }
        let total: u32 = plugins.iter().map(|p| p.max_instances).sum();
        if total > MAX_CONFIGURED {
            let message = format!("max_instances add up to {total}, more than {MAX_CONFIGURED}");
            return Err(Invalid::new("plugins", message));
        }
        for (i, plugin) in plugins.iter().enumerate() {
            let key = |name: &str| format!("plugins[{i}].{name}");
            plugin.check().map_err(|(name, message)| Invalid::new(key(name), message))?;
            if plugins[..i].iter().any(|other| other.name == plugin.name) {
                return Err(Invalid::new(key("name"), format!("{:?} is used twice", plugin.name)));
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), (&'static str, String)> {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if self.name.is_empty() || self.name.len() > 64 || !self.name.chars().all(is_name_char) {
            return Err(("name", "must have 1 to 64 letters, digits and - _ .".into()));
        }
        if self.path.as_os_str().is_empty() {
            return Err(("path", "must not be empty".into()));
        }
        Builtin::find(&self.path).map_err(|e| ("path", format!("{} {e}", self.path.display())))?;
        let digest = self.sha256.as_str();
        if !digest.is_empty() && (digest.len() != 64 || !digest.chars().all(|c| c.is_ascii_hexdigit())) {
            return Err(("sha256", "must have 64 hexadecimal digits (sha256sum FILE)".into()));
        }
        if self.endpoints.is_empty() {
            return Err(("endpoints", "matches nothing; leave it out to match every endpoint".into()));
        }
        if self.timeout.get().is_zero() || self.timeout > HumanDuration::secs(10) {
            return Err(("timeout", "must be more than 0 and at most 10s".into()));
        }
        if !(64 << 10..=MAX_MEMORY).contains(&self.memory.0) {
            return Err(("memory", "must be from 64KiB to 256MiB".into()));
        }
        if !(1..=MAX_INSTANCES).contains(&self.max_instances) {
            return Err(("max_instances", format!("must be from 1 to {MAX_INSTANCES}")));
        }
        self.init_text().map(drop).map_err(|message| ("config", message))
    }
}
