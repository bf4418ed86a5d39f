//! Everything outside the sandbox that the operator has granted to one plugin: backends, secrets, files and the
//! client's token.
//!
//! This file loads the [`Grants`]. `backend` validates and sends a plugin's requests, and `coalesce` lets identical
//! ones share a response.

pub(crate) mod backend;
pub(crate) mod coalesce;

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use bytes::Bytes;
use coalesce::Flights;

use crate::config::PluginConfig;
use crate::config::grants::SecretConfig;
use crate::contract::head::RequestHead;
use crate::node::memo::Memo;
use crate::node::shared::Shared;

/// Maximum size of one file in bytes. The node keeps it in memory.
const MAX_FILE: u64 = 256 << 20;
/// Shorter secrets are not redacted, since they would match ordinary text.
const MIN_REDACTED: usize = 4;

/// The grants of one plugin version.
#[derive(Default)]
pub(crate) struct Grants {
    pub(crate) backends: HashMap<String, Arc<Backend>>,
    pub(crate) secrets: HashMap<String, Bytes>,
    pub(crate) files: HashMap<String, Bytes>,
    reads_token: bool,
    /// The plugin's `cache`. It belongs to the version, so that a changed backend or secret leaves no stale results.
    pub(crate) cache: Memo,
    pub(crate) flights: Arc<Flights>,
}

impl Grants {
    /// Reads the secrets and files, which blocks. An error names the configuration key.
    pub(crate) fn load(config: &PluginConfig, shared: &Arc<Shared>) -> Result<Grants, String> {
        let cache = Memo::new(usize::try_from(config.max_cache.0).unwrap_or(usize::MAX));
        let mut grants = Grants { cache, reads_token: config.token, ..Grants::default() };
        for (name, backend) in &config.backends {
            let backend = Backend::new(name, backend, shared).map_err(|e| format!("backends.{name}: {e}"))?;
            grants.backends.insert(name.clone(), Arc::new(backend));
        }
        for (name, secret) in &config.secrets {
            let secret = read_secret(secret).map_err(|e| format!("secrets.{name}: {e}"))?;
            grants.secrets.insert(name.clone(), secret);
        }
        for (name, path) in &config.files {
            let file = read_file(path).map_err(|e| format!("files.{name}: {}: {e}", path.display()))?;
            grants.files.insert(name.clone(), file);
        }
        Ok(grants)
    }

    /// The request's token, if the plugin may read it.
    pub(crate) fn token<'h>(&self, request: Option<&'h RequestHead>) -> Option<&'h str> {
        if !self.reads_token {
            return None;
        }
        Some(request?.token.as_ref()?.expose())
    }

    /// Replaces the values of secrets, and the token of the call's request, in text from the plugin.
    pub(crate) fn redact<'a>(&self, text: &'a str, request: Option<&RequestHead>) -> Cow<'a, str> {
        let secrets = self.secrets.values().filter_map(|secret| str::from_utf8(secret).ok());
        let secrets = self.token(request).into_iter().chain(secrets);
        // Secrets are matched line by line, because output is logged that way.
        let lines = secrets.flat_map(str::lines).filter(|line| line.len() >= MIN_REDACTED);
        let mut redacted = Cow::Borrowed(text);
        for line in lines {
            if redacted.contains(line) {
                redacted = Cow::Owned(redacted.replace(line, piko_units::Secret::SHOWN));
            }
        }
        redacted
    }
}

fn read_secret(config: &SecretConfig) -> Result<Bytes, String> {
    let text = match (&config.file, &config.env) {
        (Some(path), _) => {
            piko_units::file::read_secret(path).map_err(|e| format!("{}: {e}", path.display()))?
        }
        (None, Some(name)) => std::env::var(name).map_err(|_| format!("variable {name} is not set"))?,
        (None, None) => config.value.as_ref().map(|value| value.expose().to_owned()).unwrap_or_default(),
    };
    // An empty HMAC key would accept forged signatures.
    if text.is_empty() { Err("is empty".into()) } else { Ok(text.into()) }
}

fn read_file(path: &Path) -> std::io::Result<Bytes> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE {
        return Err(std::io::Error::other("must be a regular file of at most 256 MiB"));
    }
    Ok(std::fs::read(path)?.into())
}
