//! The `store` section of a node's configuration.

use piko_units::{HumanDuration, Invalid, Secret};
use redis::Client;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The shared store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StoreConfig {
    /// A Redis or Valkey server: `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://` for TLS. Empty: each node
    /// keeps this state in its own memory.
    pub url: Secret,
    /// Timeout for one operation, including connecting.
    pub timeout: HumanDuration,
    /// Action while the store is unavailable: `deny` (requests that need it get 503) or `allow` (each node uses its own
    /// memory meanwhile).
    pub on_error: OnError,
    /// Prefix of all keys, so that clusters can share a server.
    pub prefix: String,
}

/// The action while the store is unavailable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnError {
    /// Fail the operation.
    #[default]
    Deny,
    /// Fall back to the node's memory.
    Allow,
}

impl Default for StoreConfig {
    fn default() -> Self {
        StoreConfig {
            url: Secret::default(),
            timeout: HumanDuration::secs(1),
            on_error: OnError::Deny,
            prefix: "piko".into(),
        }
    }
}

impl StoreConfig {
    /// Validates the section without connecting.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.timeout.get().is_zero() || self.timeout > HumanDuration::secs(10) {
            return Err(Invalid::new("store.timeout", "must be more than 0 and at most 10s"));
        }
        self.client().map(drop)
    }

    /// Returns `None` if no store is configured.
    pub(crate) fn client(&self) -> Result<Option<Client>, Invalid> {
        // Never quote the URL or the parser's error: they may contain a password.
        let invalid = |_| Invalid::new("store.url", "invalid URL; write it like redis://host:6379");
        (!self.url.is_empty()).then(|| Client::open(self.url.expose()).map_err(invalid)).transpose()
    }
}
