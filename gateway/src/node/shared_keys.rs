//! The copy in `data_dir` of the keys that the admin port has shared with another port. Without it, a restart would turn
//! that port's old tokens into admin tokens.

use std::time::Duration;

use piko_auth::FormerKeys;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::runtime::data_dir::{DataDir, DataDirError};
use crate::runtime::persistent::Persistent;
use crate::snapshot::Current;

const FORMAT: u32 = 1;
/// A key set changes without a new snapshot, so the node checks for new keys this often.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct SavedSharedKeys(Persistent<FormerKeys>);

impl SavedSharedKeys {
    pub(super) fn load(data_dir: &DataDir) -> Result<SavedSharedKeys, DataDirError> {
        Persistent::load(Some(data_dir), "shared_keys.json", FORMAT).map(SavedSharedKeys)
    }

    pub(super) fn keys(&self) -> FormerKeys {
        self.0.value.lock().clone()
    }

    /// Writes the keys whenever they have changed, and checks them once more when it is stopped.
    pub(super) async fn run(self, snapshot: Current, stop: CancellationToken) {
        loop {
            let is_last = stop.is_cancelled();
            *self.0.value.lock() = snapshot.load().guards.shared_keys();
            self.0.save().await;
            if is_last {
                return;
            }
            stop.run_until_cancelled(sleep(SAVE_INTERVAL)).await;
        }
    }
}
