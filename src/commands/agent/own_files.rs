//! The agent's own configuration and secrets, which its file server never sends.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use piko_agent::config::AgentConfig;
use piko_config::Flags;

/// The paths of those files. A path stays in the set after a reload has dropped it, since its secret may still be valid.
/// Clones share the set.
#[derive(Clone, Default)]
pub(super) struct OwnFiles(Arc<RwLock<BTreeSet<PathBuf>>>);

impl OwnFiles {
    /// Adds the configuration file and what it includes.
    pub(super) fn add_sources(&self, flags: &Flags<AgentConfig>) {
        for source in &piko_config::sources(flags) {
            self.add(source);
        }
    }

    /// Adds the files with the secrets of a configuration.
    pub(super) fn add_secrets(&self, config: &AgentConfig) {
        let listeners = config.listeners.iter().map(|listener| &listener.tls);
        let keys =
            listeners.chain([&config.connect.tls, &config.traces.tls]).filter_map(|tls| tls.key.as_ref());
        for path in keys.chain(&config.connect.token_file) {
            self.add(path);
        }
        let variables = ["OTEL_EXPORTER_OTLP_CLIENT_KEY", "OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY"];
        for path in variables.into_iter().filter_map(std::env::var_os) {
            self.add(path.as_ref());
        }
        // The command may read the token from a file, or be a script that holds credentials.
        let arguments = config.connect.token_command.iter().map(Path::new);
        for path in arguments.filter(|path| !path.is_dir()) {
            self.add(path);
        }
    }

    /// Adds a file, or the configuration files of a directory.
    pub(super) fn add(&self, path: &Path) {
        // Standard input may be redirected from a file.
        let path = if path == "-" { Path::new("/dev/stdin") } else { path };
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned());
    }

    /// Whether the file that was opened at the canonical `path` is one of them, under any name. Paths are resolved at
    /// each call, since a renewal replaces a file or the target of its link. Blocks on the file system.
    #[cfg(unix)]
    pub(super) fn contains(&self, path: &Path, opened: &std::fs::Metadata) -> std::io::Result<bool> {
        use std::os::unix::fs::MetadataExt as _;

        let is_same = |own: PathBuf| {
            let Ok(metadata) = own.metadata() else { return false };
            // The paths still match if the file has been replaced since it was opened.
            (metadata.dev(), metadata.ino()) == (opened.dev(), opened.ino())
                || own.canonicalize().is_ok_and(|own| own == path)
        };
        let paths = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        for source in &paths {
            if piko_config::files_of_source(source)?.into_iter().any(is_same) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
