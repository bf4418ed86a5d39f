//! Copies of the document that have lost entries to the copy that replaced them. An operator may have restored such a
//! copy on purpose, so it is kept as an export.

use std::sync::Arc;

use piko_units::unix_time;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::{Document, export};
use crate::runtime::data_dir::{DataDir, DataDirError};

const DIRECTORY: &str = "discarded";
/// The maximum number of saved copies. They would otherwise pile up, because a node that missed a write while it was
/// down also discards its copy.
const MAX_COPIES: usize = 10;
/// The maximum number of entries that a warning names.
const MAX_LISTED: usize = 20;

pub(super) struct Discarded {
    data_dir: Option<DataDir>,
    unsaved: Vec<Arc<Document>>,
    /// The revisions of the latest discarded copy and of its replacement. A retry adds the same pair again, which is
    /// then ignored.
    last: Option<(u64, u64)>,
}

impl Discarded {
    pub(super) fn new(data_dir: Option<DataDir>) -> Discarded {
        Discarded { data_dir, unsaved: Vec::new(), last: None }
    }

    /// Logs the entries of `copy` that `replacement` changes or lacks. If there are any, the copy is queued for
    /// [`Discarded::save`].
    pub(super) fn add(&mut self, copy: Arc<Document>, replacement: &Document, reason: &str) {
        let lost =
            copy.entries().filter(|(key, json)| replacement.get(key).is_none_or(|(_, new)| new != *json));
        let lost: Vec<_> = lost.map(|(key, _)| key.as_str()).collect();
        if lost.is_empty() {
            return;
        }
        let revisions = (copy.revision, replacement.revision);
        if self.last == Some(revisions) {
            return;
        }
        self.last = Some(revisions);

        let entries = lost[..lost.len().min(MAX_LISTED)].join(", ");
        warn!(count = lost.len(), entries, "dynamic: discarded entries, because {reason}");
        if self.data_dir.is_some() && self.unsaved.len() < MAX_COPIES && !self.unsaved.contains(&copy) {
            self.unsaved.push(copy);
        }
    }

    pub(super) async fn save(&mut self) -> Result<(), String> {
        while let Some(data_dir) = self.data_dir.clone()
            && let Some(copy) = self.unsaved.last().cloned()
        {
            let written = spawn_blocking(move || write(&data_dir, &copy)).await;
            written.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
            self.unsaved.pop();
        }
        Ok(())
    }
}

/// Saves a copy as an export, and deletes the oldest ones beyond [`MAX_COPIES`].
fn write(data_dir: &DataDir, copy: &Document) -> Result<(), DataDirError> {
    let directory = data_dir.subdirectory(DIRECTORY)?;
    let mut earlier = directory.files::<Value>(0)?;
    let now = unix_time().as_secs();
    let file = directory.file::<Value>(&format!("{now}-{}.json", copy.revision), 0);
    file.overwrite_bare(&export(copy))?;
    warn!(file = %file.path().display(), "dynamic: kept the discarded copy; `piko apply -f FILE` restores it");

    earlier.sort_by(|a, b| b.path().cmp(a.path()));
    for oldest in earlier.iter().skip(MAX_COPIES - 1) {
        oldest.remove()?;
    }
    Ok(())
}
