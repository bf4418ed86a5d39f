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

#[derive(Clone)]
pub(super) struct Slot {
    pub(super) version: Arc<Version>,
    /// The number of versions loaded so far.
    pub(super) number: u64,
    /// The last files seen, whether or not they loaded.
    pub(super) last_seen: Option<Files>,
    /// The reason that file was rejected.
    pub(super) refused: Option<String>,
    /// Set after a failed download, which no file change would repeat.
    pub(super) retry: Option<Retry>,
}

#[derive(Clone, Copy)]
pub(super) struct Retry {
    at: Instant,
    backoff: Backoff,
}

impl Slot {
    /// Whether the first load is still pending.
    pub(super) fn is_pending(&self) -> bool {
        self.version.pool.is_none() && self.refused.is_none()
    }

    pub(super) fn is_retry_due(&self) -> bool {
        self.retry.is_some_and(|retry| retry.at <= Instant::now())
    }

    /// Records a failed load. The current version stays.
    pub(super) fn refuse(self, error: &LoadError, last_seen: Option<Files>) -> Slot {
        let mut backoff = self.retry.map_or(BACKOFF, |retry| retry.backoff);
        let retry = matches!(error, LoadError::Remote(_))
            .then(|| Retry { at: Instant::now() + backoff.next_delay(), backoff });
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
