//! The `backends` and `secrets` of a plugin's configuration.

use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

/// A server that the plugin may call. Set either `url` or `endpoint`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackendConfig {
    /// An `http://` or `https://` URL. The plugin can append to its path and query, but not leave it.
    pub url: String,
    /// An endpoint, for a service behind a tunnel. Write another tenant's as `TENANT/NAME`.
    pub endpoint: String,
    /// Timeout for one request, including the response body.
    pub timeout: HumanDuration,
    /// TLS settings for an `https://` URL.
    pub tls: ClientTlsConfig,
}

impl Default for BackendConfig {
    fn default() -> Self {
        BackendConfig {
            url: String::new(),
            endpoint: String::new(),
            timeout: HumanDuration::secs(5),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl BackendConfig {
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.url.is_empty() == self.endpoint.is_empty() {
            return Err("set either url or endpoint".into());
        }
        if self.timeout.get().is_zero() || self.timeout > HumanDuration::secs(60) {
            return Err("timeout must be more than 0 and at most 60s".into());
        }
        self.parsed_url().map(drop)
    }

    /// Parses and validates `url`. Returns `None` if the backend is an endpoint.
    pub(crate) fn parsed_url(&self) -> Result<Option<Url>, String> {
        if self.url.is_empty() {
            return Ok(None);
        }
        let url = Url::parse(&self.url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or("invalid url; write it like https://host/path")?;
        // The URL is shown by `piko config print`.
        if !url.username().is_empty() || url.password().is_some() {
            return Err("url must not contain credentials; pass them to the plugin in secrets".into());
        }
        Ok(Some(url))
    }
}

/// The source of a secret. Set exactly one key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SecretConfig {
    /// A text file, read without its trailing newline and reloaded when it changes.
    pub file: Option<PathBuf>,
    /// An environment variable of the node.
    pub env: Option<String>,
    /// The secret itself.
    pub value: Option<Secret>,
}

impl SecretConfig {
    pub(crate) fn check(&self) -> Result<(), String> {
        let set = [self.file.is_some(), self.env.is_some(), self.value.is_some()];
        match set.into_iter().filter(|set| *set).count() {
            1 => Ok(()),
            _ => Err("set exactly one of file, env and value".into()),
        }
    }
}
