//! The record in `data_dir` of the keys that the admin port has shared with another port. Without that record, a
//! restart would turn the other port's old tokens into admin tokens.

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
            // The usual advice to move the file away would open the admin port, because no other node has a copy.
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

    /// Saves the keys that the admin port shares or has shared, if they have changed.
    pub(super) async fn save(&self, guards: &Guards) {
        *self.0.value.lock() = guards.shared_keys();
        self.0.save().await;
    }

    /// Keeps the file up to date as key sets and dynamic tenants change. It saves once more after `stop` is canceled.
    pub(super) async fn run(self: Arc<Self>, snapshot: Current, stop: CancellationToken) {
        // `Node::join` logs the first warning, so this task logs only one that appears later.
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
            // A key set is refreshed for as long as a guard holds it, so the guards must not be held during the sleep.
            drop(guards);
            stop.run_until_cancelled(sleep(CHECK_INTERVAL)).await;
        }
    }
}
