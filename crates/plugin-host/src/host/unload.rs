//! The end of a plugin version: `on-unload`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;

use crate::call::failure::{Failed, PluginError};
use crate::call::subject::Subject;
use crate::contract::hooks::Hook;
use crate::node::shared::Cause;
use crate::version::Version;

/// How long a replaced version waits for its requests. A WebSocket may hold it for days.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The deadline of the hook, including its waits.
const UNLOAD_TIMEOUT: Duration = Duration::from_secs(3);

impl Version {
    /// Waits until the requests that the version has seen are complete.
    pub(crate) async fn drained(&self) {
        self.requests.close();
        self.requests.wait().await;
    }

    /// Calls `on-unload`, if the version has that hook and it has not been called yet.
    pub(crate) async fn unload(&self) -> Result<(), PluginError> {
        if !self.hooks.contains(Hook::Unload) {
            return Ok(());
        }
        let was_unloaded = self.is_unloaded.swap(true, Relaxed);
        if was_unloaded {
            return Ok(());
        }

        let call = self.call(Subject::of(Hook::Unload), |exports| exports.unload, ());
        let result = match timeout(UNLOAD_TIMEOUT, call).await {
            Ok(result) => result,
            Err(_) => {
                Err(Failed::new(Cause::Deadline, format!("on-unload took longer than {UNLOAD_TIMEOUT:?}")))
            }
        };
        self.settle(result).map(drop)
    }
}
