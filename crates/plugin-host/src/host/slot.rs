//! A plugin's place in the list: the version that runs, and the state of the file it came from.

use std::path::Path;
use std::sync::Arc;

use piko_units::file::Fingerprint;

use crate::version::Version;

#[derive(Clone)]
pub(super) struct Slot {
    pub(super) version: Arc<Version>,
    /// How many versions there were, this one included.
    pub(super) number: u64,
    /// The newest file looked at, good or not.
    pub(super) stamp: Option<Fingerprint>,
    /// Why that file was not taken.
    pub(super) refused: Option<String>,
}

impl Slot {
    /// Is it yet to be loaded for the first time?
    pub(super) fn is_expected(&self) -> bool {
        self.version.pool.is_none() && self.refused.is_none()
    }
}

/// The file's current fingerprint, or `None` if it does not exist. `known` saves reading an untouched file.
pub(super) fn fingerprint(path: &Path, known: Option<&Fingerprint>) -> Option<Fingerprint> {
    path.exists().then(|| known.cloned().unwrap_or_default().refresh(path))
}

/// The place of a version that was just loaded.
pub(super) fn slot(version: Version, before: Option<&Slot>, stamp: Option<Fingerprint>) -> Slot {
    let number = before.map_or(0, |slot| slot.number) + 1;
    Slot { version: Arc::new(version), number, stamp, refused: None }
}
