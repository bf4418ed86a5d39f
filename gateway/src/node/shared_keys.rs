//! The copy in `data_dir` of the keys that the admin port has shared with another port. Without it, a restart would turn
//! that port's old tokens into admin tokens.

use std::sync::Arc;
use std::time::Duration;

use piko_auth::FormerKeys;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::error::StartError;
use crate::runtime::data_dir::{DataDir, DataDirError};
use crate::runtime::persistent::Persistent;
use crate::snapshot::{Current, Guards};

const FORMAT: u32 = 1;
/// A key set changes without a reload, so the node checks its keys this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct SavedSharedKeys(Persistent<FormerKeys>);

impl SavedSharedKeys {
    pub(super) fn load(data_dir: Option<&DataDir>) -> Result<SavedSharedKeys, StartError> {
        match Persistent::load(data_dir, "shared_keys.json", FORMAT) {
            Ok(keys) => Ok(SavedSharedKeys(keys)),
            // The usual advice would open the admin port, because nodes do not copy this file to each other.
            Err(DataDirError::Corrupt { path, line, column }) => Err(StartError::Setting(format!(
                "data_dir: {} is corrupt at line {line}, column {column}; restore it, or give admin.auth a new key and \
                 then delete it",
                path.display()
            ))),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn keys(&self) -> FormerKeys {
        self.0.value.lock().clone()
    }

    /// Writes the keys of the guards, if they have changed.
    pub(super) async fn save(&self, guards: &Guards) {
        *self.0.value.lock() = guards.shared_keys();
        self.0.save().await;
    }

    /// Follows the key sets and the dynamic tenants, and saves once more when it is stopped.
    pub(super) async fn run(self: Arc<Self>, snapshot: Current, stop: CancellationToken) {
        // The node reports its first state when it has joined.
        let mut has_warned = true;
        loop {
            let is_last = stop.is_cancelled();
            let guards = snapshot.load().guards.clone();
            self.save(&guards).await;
            let warning = guards.former_key_warning();
            if !has_warned && let Some(warning) = warning {
                warn!("{warning}");
            }
            has_warned = warning.is_some();
            if is_last {
                return;
            }
            // A key set is refreshed for as long as a guard holds it.
            drop(guards);
            stop.run_until_cancelled(sleep(CHECK_INTERVAL)).await;
        }
    }
}
