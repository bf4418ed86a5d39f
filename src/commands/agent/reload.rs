//! Reloading of the agent's configuration file, on SIGHUP.

use piko_agent::config::{AgentConfig, ResolvedListener};
use piko_agent::{EndpointId, ListenerChanges, Reconciler};
use piko_config::{FileKeys, Flags};
use tracing::{info, warn};

use super::checks;
use super::own_files::OwnFiles;
use crate::commands::support::process;
use crate::log;

/// The reloadable keys, including everything nested under them.
const RELOADABLE: [&str; 7] =
    ["access_log", "endpoints", "http_client", "listeners", "log.level", "log.subsystems", "timeout"];
/// Maximum endpoint names of each kind in the log line.
const MAX_LOGGED_NAMES: usize = 8;

/// The file that an agent was started with.
pub(super) struct ConfigFile {
    flags: Flags<AgentConfig>,
    started_with: FileKeys,
    /// The file as of the last reload that succeeded.
    applied: FileKeys,
    own_files: OwnFiles,
}

impl ConfigFile {
    pub(super) fn new(flags: Flags<AgentConfig>, started_with: FileKeys, own_files: OwnFiles) -> ConfigFile {
        ConfigFile { flags, applied: started_with.clone(), started_with, own_files }
    }

    /// Rereads and applies the file, and logs the result. Returns the new listeners, or `None` if nothing has changed.
    pub(super) fn reload(&mut self, reconciler: &Reconciler) -> Option<Vec<ResolvedListener>> {
        let refused = |error: &_| {
            warn!("reload: configuration refused, nothing changed: {}", process::error_chain(error))
        };
        self.try_reload(reconciler).inspect_err(refused).ok()
    }

    fn try_reload(&mut self, reconciler: &Reconciler) -> anyhow::Result<Vec<ResolvedListener>> {
        self.own_files.add_sources(&self.flags);
        let (config, now) = process::load_with_keys(&self.flags)?;
        self.own_files.add_secrets(&config);
        now.check_not_emptied(&self.applied)?;
        checks::reject_unused_basic_auth(&config)?;
        let listeners = checks::listeners(&config)?;
        let ListenerChanges { added, changed, removed, .. } = reconciler.reload(&config)?;
        self.applied.clone_from(&now);
        log::set(&config.log);
        info!(
            listeners = listeners.len(),
            added = names(&added),
            changed = names(&changed),
            removed = names(&removed),
            "reloaded"
        );
        let mut keys = self.started_with.changed(&now);
        keys.retain(|key| {
            !RELOADABLE.iter().any(|prefix| format!("{key}.").starts_with(&format!("{prefix}.")))
        });
        if !keys.is_empty() {
            warn!(
                keys = keys.join(", "),
                "reload: these keys have changed since the start and need a restart"
            );
        }
        Ok(listeners)
    }
}

fn names(endpoints: &[EndpointId]) -> Option<String> {
    let shown: Vec<_> = endpoints.iter().take(MAX_LOGGED_NAMES).map(EndpointId::as_str).collect();
    match endpoints.len() - shown.len() {
        _ if shown.is_empty() => None,
        0 => Some(shown.join(", ")),
        more => Some(format!("{} and {more} more", shown.join(", "))),
    }
}
