//! One entry of `plugins:` in a node's configuration.

pub(crate) mod grants;

use std::collections::BTreeMap;
use std::path::PathBuf;

use piko_units::{ByteSize, HumanDuration, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_yaml::Value;

use crate::builtin::Builtin;
use crate::config::grants::{BackendConfig, SecretConfig};
use crate::contract::overlay::MAX_BODY;
use crate::limits::{MAX_CONFIGURED, MAX_INSTANCES, MAX_MEMORY, MAX_PLUGINS, MAX_TIMEOUT, MAX_WAITING};
use crate::remote::Remote;

/// A plugin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PluginConfig {
    /// Name in logs, metrics and status output. Must be unique on the node.
    pub name: String,
    /// The component: a `.wasm` file, `builtin:NAME` (see `piko plugin list`), or an `https://` or `oci://` URL.
    pub path: PathBuf,
    /// SHA-256 of the component, in hexadecimal. Required for a URL; otherwise empty skips the check.
    #[serde(default)]
    pub sha256: String,
    /// The plugin runs if a request passes through an endpoint that matches one of these patterns. `*` matches any text.
    #[serde(default = "default_endpoints")]
    pub endpoints: Vec<String>,
    /// Value passed to `init`: text unchanged, a mapping as JSON.
    #[serde(default)]
    #[schemars(with = "serde_json::Value")]
    pub config: Value,
    /// Servers that the plugin may call with `fetch`, by name.
    #[serde(default)]
    pub backends: BTreeMap<String, BackendConfig>,
    /// Secrets that the plugin may read, by name.
    #[serde(default)]
    pub secrets: BTreeMap<String, SecretConfig>,
    /// Files that the plugin may read, by name. It is reloaded when one changes.
    #[serde(default)]
    pub files: BTreeMap<String, PathBuf>,
    /// Let the plugin read the client's token, once `proxy.auth` has verified it. Other plugins and the service still do
    /// not get it.
    #[serde(default)]
    pub token: bool,
    /// Maximum size of a body that is buffered for the plugin. A larger request gets 413, unless the plugin accepts
    /// its start.
    #[serde(default = "default_max_body")]
    pub max_body: ByteSize,
    /// Interval between calls of `on-tick`.
    #[serde(default = "default_tick")]
    pub tick: HumanDuration,
    /// Action if the plugin fails: `deny` (respond with 503) or `allow` (skip the plugin).
    #[serde(default)]
    pub on_error: OnError,
    /// CPU time limit for one call, and for each 16 KiB of a body that it receives. Waiting does not count.
    #[serde(default = "default_timeout")]
    pub timeout: HumanDuration,
    /// Memory limit per instance.
    #[serde(default = "default_memory")]
    pub memory: ByteSize,
    /// `pooled` reuses instances. `per_request` creates one for each request, at 15 times the cost.
    #[serde(default)]
    pub isolation: Isolation,
    /// Maximum calls that run concurrently, each in its own instance. Further requests queue.
    #[serde(default = "default_max_instances")]
    pub max_instances: u32,
    /// Instances to keep initialized and idle. Default: 2 if `init` takes over 20 ms, otherwise none.
    #[serde(default)]
    pub spare_instances: Option<u32>,
    /// Maximum calls that wait and bodies being transformed, each in an additional instance. Separately, it also limits
    /// detached requests. A further quarter is reserved for clients that use few.
    #[serde(default = "default_max_waiting")]
    pub max_waiting: u32,
    /// Memory limit for all instances that count toward `max_waiting`. Buffered bodies may take a quarter as much again.
    #[serde(default = "default_max_waiting_memory")]
    pub max_waiting_memory: ByteSize,
    /// Maximum backend requests in one call.
    #[serde(default = "default_max_fetches")]
    pub max_fetches: u32,
    /// Maximum time that one call may sleep in total.
    #[serde(default = "default_max_sleep")]
    pub max_sleep: HumanDuration,
    /// Size of the plugin's `cache`. An entry may have a sixteenth of it.
    #[serde(default = "default_max_cache")]
    pub max_cache: ByteSize,
    /// Where `kv` and `counters` live: `shared` uses the node's `store` if it has one, and `local` always its memory.
    #[serde(default)]
    pub kv: KvScope,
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

/// The location of a plugin's key-value data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KvScope {
    /// The shared store, if there is one.
    #[default]
    Shared,
    /// This node's memory.
    Local,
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

/// The default limit leaves room for a JavaScript instance, which grows to 24 MB before it is replaced. Rust plugins
/// use about 1 MB.
fn default_memory() -> ByteSize {
    ByteSize(64 << 20)
}

fn default_max_instances() -> u32 {
    16
}

fn default_max_body() -> ByteSize {
    ByteSize(64 << 10)
}

fn default_tick() -> HumanDuration {
    HumanDuration::secs(30)
}

fn default_max_waiting() -> u32 {
    1024
}

/// The default total is shared by Rust instances of about 1 MiB each, and JavaScript instances of 10 to 24 MiB.
fn default_max_waiting_memory() -> ByteSize {
    ByteSize(2 << 30)
}

fn default_max_fetches() -> u32 {
    8
}

fn default_max_sleep() -> HumanDuration {
    HumanDuration::secs(30)
}

fn default_max_cache() -> ByteSize {
    ByteSize(16 << 20)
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
            backends: BTreeMap::new(),
            secrets: BTreeMap::new(),
            files: BTreeMap::new(),
            token: false,
            max_body: default_max_body(),
            tick: default_tick(),
            max_waiting: default_max_waiting(),
            max_waiting_memory: default_max_waiting_memory(),
            max_fetches: default_max_fetches(),
            max_sleep: default_max_sleep(),
            max_cache: default_max_cache(),
            kv: KvScope::Shared,
            spare_instances: None,
            on_error: OnError::Deny,
            timeout: default_timeout(),
            memory: default_memory(),
            isolation: Isolation::Pooled,
            max_instances: default_max_instances(),
            wait_until_loaded: true,
        }
    }

    /// Whether `path` names a file, as opposed to a built-in plugin or a URL.
    pub fn is_file(&self) -> bool {
        matches!((Builtin::find(&self.path), Remote::parse(&self.path)), (Ok(None), Ok(None)))
    }

    /// Returns `path` without credentials or a query, for messages.
    pub(crate) fn shown_path(&self) -> PathBuf {
        match Remote::parse(&self.path) {
            Ok(Some(remote)) => remote.to_string().into(),
            Ok(None) | Err(_) => self.path.clone(),
        }
    }

    /// Maximum size of a body that the plugin generates, in bytes.
    pub(crate) fn max_output(&self) -> usize {
        MAX_BODY.max(self.max_body.0 as usize)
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
        let total: u64 = plugins.iter().map(|plugin| u64::from(plugin.max_instances)).sum();
        if total > u64::from(MAX_CONFIGURED) {
            let message = format!("max_instances add up to {total}, more than {MAX_CONFIGURED}");
            return Err(Invalid::new("plugins", message));
        }

        for (i, plugin) in plugins.iter().enumerate() {
            let key = |name: &str| format!("plugins[{i}].{name}");
            plugin.check().map_err(|(name, message)| Invalid::new(key(name), message))?;
            for (name, backend) in &plugin.backends {
                backend.check().map_err(|message| Invalid::new(key(&format!("backends.{name}")), message))?;
                backend.tls.validate(&key(&format!("backends.{name}.tls")))?;
            }
            for (name, secret) in &plugin.secrets {
                secret.check().map_err(|message| Invalid::new(key(&format!("secrets.{name}")), message))?;
            }
            if plugins[..i].iter().any(|other| other.name == plugin.name) {
                return Err(Invalid::new(key("name"), format!("{:?} is used twice", plugin.name)));
            }
        }
        Ok(())
    }

    /// Validates one plugin's own keys. The error holds the key and what is wrong with it.
    fn check(&self) -> Result<(), (&'static str, String)> {
        self.check_name()?;
        self.check_source()?;
        if self.endpoints.is_empty() {
            return Err(("endpoints", "matches nothing; leave it out to match every endpoint".into()));
        }
        self.check_limits()?;
        self.init_text().map(drop).map_err(|message| ("config", message))
    }

    fn check_name(&self) -> Result<(), (&'static str, String)> {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if self.name.is_empty() || self.name.len() > 64 || !self.name.chars().all(is_name_char) {
            return Err(("name", "must have 1 to 64 letters, digits and - _ .".into()));
        }
        Ok(())
    }

    fn check_source(&self) -> Result<(), (&'static str, String)> {
        if self.path.as_os_str().is_empty() {
            return Err(("path", "must not be empty".into()));
        }
        Builtin::find(&self.path).map_err(|e| ("path", format!("{} {e}", self.path.display())))?;
        let digest = self.sha256.as_str();
        let is_remote = Remote::parse(&self.path).map_err(|e| ("path", e.to_string()))?.is_some();
        if is_remote && digest.is_empty() {
            let message = "is required for https:// and oci:// sources; `piko plugin pull` prints it";
            return Err(("sha256", message.into()));
        }
        if !digest.is_empty() && (digest.len() != 64 || !digest.chars().all(|c| c.is_ascii_hexdigit())) {
            return Err(("sha256", "must have 64 hexadecimal digits (sha256sum FILE)".into()));
        }
        Ok(())
    }

    fn check_limits(&self) -> Result<(), (&'static str, String)> {
        if self.timeout.get().is_zero() || self.timeout.get() > MAX_TIMEOUT {
            return Err(("timeout", "must be more than 0 and at most 10s".into()));
        }
        if !(64 << 10..=MAX_MEMORY).contains(&self.memory.0) {
            return Err(("memory", "must be from 64KiB to 256MiB".into()));
        }
        if !(1..=MAX_INSTANCES).contains(&self.max_instances) {
            return Err(("max_instances", format!("must be from 1 to {MAX_INSTANCES}")));
        }
        if !(1..=MAX_WAITING).contains(&self.max_waiting) {
            return Err(("max_waiting", format!("must be from 1 to {MAX_WAITING}")));
        }
        if self.spare_instances > Some(self.max_instances) {
            return Err((
                "spare_instances",
                format!("must not exceed max_instances ({})", self.max_instances),
            ));
        }
        if self.max_sleep > HumanDuration::secs(600) {
            return Err(("max_sleep", "must be at most 10m".into()));
        }
        if self.max_fetches > 100 {
            return Err(("max_fetches", "must be at most 100".into()));
        }
        if self.max_body.0 > (16 << 20).min(self.memory.0) {
            return Err(("max_body", "must be at most 16MiB, and not exceed memory".into()));
        }
        if self.max_waiting_memory.0 < self.memory.0.max(8 * self.max_body.0) {
            return Err(("max_waiting_memory", "must be at least memory, and eight times max_body".into()));
        }
        if self.tick < HumanDuration::millis(100) {
            return Err(("tick", "must be at least 100ms".into()));
        }
        Ok(())
    }
}
