//! A plugin list entry: the running version and the state of its file.

use std::sync::Arc;
use std::time::{Duration, Instant};

use piko_units::Backoff;
use piko_units::file::Fingerprint;

use crate::config::PluginConfig;
use crate::load::component::LoadError;
use crate::version::Version;

/// Delays before a failed download is retried.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The fingerprints of a plugin's component, secrets and data files.
pub(super) type Files = Vec<Fingerprint>;

/// A plugin's files as one poll found them.
#[derive(PartialEq)]
pub(super) struct PolledFiles {
    plugin: String,
    /// The fingerprints, or `None` if a file does not exist.
    files: Option<Files>,
}

impl PolledFiles {
    /// Polls a plugin's files. The previous poll saves reading those that are untouched.
    pub(super) fn of(config: &PluginConfig, previous_poll: &[PolledFiles]) -> PolledFiles {
        let previous = previous_poll.iter().find(|polled| polled.plugin == config.name);
        let known = previous.and_then(|polled| polled.files.as_ref());
        PolledFiles { plugin: config.name.clone(), files: fingerprint(config, known) }
    }
}

/// One entry of the plugin list.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) version: Arc<Version>,
    /// The number of versions loaded so far.
    pub(super) number: u64,
    /// The last files seen, whether or not they loaded.
    pub(super) last_seen: Option<Files>,
    /// The reason that the last files seen were rejected.
    pub(super) refused: Option<String>,
    /// The next attempt after a failed download, which no file change would trigger.
    pub(super) retry: Option<Retry>,
}

#[derive(Clone, Copy)]
pub(super) struct Retry {
    at: Instant,
    backoff: Backoff,
}

impl Slot {
    /// Whether to load the plugin again, because its files have changed or a download is to be retried.
    pub(super) fn needs_reload(&self, polled: &PolledFiles, previous_poll: &[PolledFiles]) -> bool {
        if polled.files.is_none() {
            return false;
        }
        // A file that is still being written differs from the previous poll.
        let is_stable = previous_poll.contains(polled) || self.is_pending();
        let has_changed = polled.files != self.last_seen;
        (has_changed && is_stable) || self.is_retry_due()
    }

    /// Whether an earlier version still runs because the present files were refused. A reload must load such files
    /// again, or it would report success for a plugin that the next start refuses.
    pub(super) fn is_stale(&self) -> bool {
        self.version.pool.is_some() && self.refused.is_some()
    }

    /// Whether the first load is still pending.
    fn is_pending(&self) -> bool {
        self.version.pool.is_none() && self.refused.is_none()
    }

    fn is_retry_due(&self) -> bool {
        self.retry.is_some_and(|retry| retry.at <= Instant::now())
    }

    /// Records a failed load. The current version stays.
    pub(super) fn refuse(self, error: &LoadError, last_seen: Option<Files>) -> Slot {
        let retry = match error {
            LoadError::Remote(_) => {
                let mut backoff = self.retry.map_or(BACKOFF, |retry| retry.backoff);
                let at = Instant::now() + backoff.next_delay();
                Some(Retry { at, backoff })
            }
            _ => None,
        };
        Slot { last_seen, refused: Some(error.to_string()), retry, ..self }
    }
}

/// The current fingerprints, or `None` if a file does not exist. `known` saves reading untouched files.
pub(super) fn fingerprint(config: &PluginConfig, known: Option<&Files>) -> Option<Files> {
    let component = config.is_file().then_some(&config.path);
    let secrets = config.secrets.values().filter_map(|secret| secret.file.as_ref());
    let paths = component.into_iter().chain(secrets).chain(config.files.values()).enumerate();
    let known = |i: usize| known.and_then(|known| known.get(i)).cloned().unwrap_or_default();
    paths.map(|(i, path)| path.exists().then(|| known(i).refresh(path))).collect()
}

/// Creates the slot for a newly loaded version.
pub(super) fn slot(version: Version, before: Option<&Slot>, last_seen: Option<Files>) -> Slot {
    let number = before.map_or(0, |slot| slot.number) + 1;
    Slot { version: Arc::new(version), number, last_seen, refused: None, retry: None }
}
