//! A plugin list entry: the running version and the state of its file.

use std::path::Path;
use std::sync::Arc;

use piko_units::file::Fingerprint;

use crate::builtin::Builtin;
use crate::version::Version;

#[derive(Clone)]
pub(super) struct Slot {
    pub(super) version: Arc<Version>,
    /// The number of versions loaded so far.
    pub(super) number: u64,
    /// The last file seen, whether or not it loaded.
    pub(super) last_seen: Option<Fingerprint>,
    /// The reason that file was rejected.
    pub(super) refused: Option<String>,
}

impl Slot {
    /// Whether the first load is still pending.
    pub(super) fn is_pending(&self) -> bool {
        self.version.pool.is_none() && self.refused.is_none()
    }
}

/// The file's current fingerprint, or `None` if it does not exist. `known` saves reading an untouched file.
pub(super) fn fingerprint(path: &Path, known: Option<&Fingerprint>) -> Option<Fingerprint> {
    // A built-in plugin always exists and never changes.
    if matches!(Builtin::find(path), Ok(Some(_))) {
        return Some(Fingerprint::default());
    }
    path.exists().then(|| known.cloned().unwrap_or_default().refresh(path))
}

/// Creates the slot for a newly loaded version.
pub(super) fn slot(version: Version, before: Option<&Slot>, last_seen: Option<Fingerprint>) -> Slot {
    let number = before.map_or(0, |slot| slot.number) + 1;
    Slot { version: Arc::new(version), number, last_seen, refused: None }
}
