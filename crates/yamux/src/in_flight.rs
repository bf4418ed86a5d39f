//! The requests in flight on a tunnel, in batches, so that a drain can wait for the old ones while it takes new ones.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// A handle to the requests and TCP connections of one tunnel.
#[derive(Clone, Default)]
pub struct InFlight(Arc<Mutex<TaskTracker>>);

impl InFlight {
    /// Counts a request until the guard is dropped.
    pub(crate) fn enter(&self) -> TaskTrackerToken {
        self.0.lock().token()
    }

    /// Returns a closed tracker of the requests that have started since the previous call.
    pub fn take_batch(&self) -> TaskTracker {
        let batch = std::mem::take(&mut *self.0.lock());
        batch.close();
        batch
    }
}
