//! The timers of `on-tick`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::contract::hooks::Hook;
use crate::version::Version;

/// Starts the version's timer unless it is running. The timer ends when the version is replaced or `stop` is canceled.
pub(super) fn ensure_started(version: &Arc<Version>, stop: &CancellationToken) {
    if !version.hooks.contains(Hook::Tick) {
        return;
    }
    let was_ticking = version.is_ticking.swap(true, Relaxed);
    if was_ticking {
        return;
    }

    let env = version.shared.env.clone();
    let version = version.clone();
    let stop = stop.clone();
    // The timer is not tracked as background work, because shutdown waits for that.
    env.runtime.spawn(stop.run_until_cancelled_owned(async move {
        let mut interval = tokio::time::interval(version.config.tick.into());
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while version.retired.run_until_cancelled(interval.tick()).await.is_some() {
            // A failure has been logged and counted.
            let _ = version.tick().await;
        }
    }));
}
