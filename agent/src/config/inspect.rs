//! The `inspect` section: the local request inspector.

use http::HeaderName;
use piko_units::{BindAddr, ByteSize, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Upper bound for `max_body`, so that one request cannot evict all others.
const MAX_BODY_LIMIT: u64 = 16 << 20;

/// The inspector, a local web page and API that show recent requests and responses.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct InspectConfig {
    /// Loopback address to listen on. If the port is taken, the next free one is used. If unset, there is no inspector,
    /// except that `piko agent http` uses `127.0.0.1:4040`.
    pub bind_addr: Option<BindAddr>,
    /// Let nodes query recent requests, with secrets redacted. Anyone with a token for an admin port of the cluster can
    /// then see them. Does not require `bind_addr`.
    pub nodes: bool,
    /// Disable the inspector, overriding the other keys.
    pub disable: bool,
    /// Maximum recorded size of each body. A longer body is truncated and cannot be replayed.
    pub max_body: ByteSize,
    /// Memory limit for all recorded requests. The oldest are evicted first.
    pub memory: ByteSize,
    /// Additional header and query parameter names to redact. `authorization`, `proxy-authorization`, `cookie`,
    /// `set-cookie`, `x-api-key`, `access_token` and similar names are always redacted.
    pub redact: Vec<String>,
    /// Show secrets instead of redacting them.
    pub show_secrets: bool,
}

impl Default for InspectConfig {
    fn default() -> Self {
        InspectConfig {
            bind_addr: None,
            nodes: false,
            disable: false,
            max_body: ByteSize(64 << 10),
            memory: ByteSize(32 << 20),
            redact: Vec::new(),
            show_secrets: false,
        }
    }
}

impl InspectConfig {
    /// Returns the listen address, or `None` if the inspector's port is disabled.
    pub fn wanted(&self) -> Option<&BindAddr> {
        if self.disable { None } else { self.bind_addr.as_ref() }
    }

    /// Whether requests are recorded.
    pub(crate) fn is_recording(&self) -> bool {
        !self.disable && (self.nodes || self.bind_addr.is_some())
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.check_exposure()?;
        if self.max_body.0 > MAX_BODY_LIMIT {
            return Err(Invalid::new("inspect.max_body", "must be at most 16MiB"));
        }
        if self.memory.0 < 4 * self.max_body.0.max(64 << 10) {
            let message = "must be at least 256KiB and at least four times `inspect.max_body`";
            return Err(Invalid::new("inspect.memory", message));
        }
        Ok(())
    }

    /// Rejects settings that would reveal requests or their secrets.
    pub(super) fn check_exposure(&self) -> Result<(), Invalid> {
        if let Some(addr) = &self.bind_addr
            && !addr.socket().ip().is_loopback()
        {
            let message =
                "must be a loopback address such as 127.0.0.1:4040, because it exposes every request";
            return Err(Invalid::new("inspect.bind_addr", message));
        }
        if self.nodes && self.show_secrets {
            let message = "cannot be set together with `inspect.nodes`: secrets must stay on this machine";
            return Err(Invalid::new("inspect.show_secrets", message));
        }
        if let Some(invalid) = self.redact.iter().find(|name| name.parse::<HeaderName>().is_err()) {
            return Err(Invalid::new("inspect.redact", format!("{invalid:?} is not a valid header name")));
        }
        Ok(())
    }
}
