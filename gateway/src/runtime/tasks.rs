//! Background tasks and their cancellation.

use std::sync::Arc;

use futures_util::FutureExt as _;
use piko_auth::Jwks;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::recheck::Rechecks;

/// Tasks that run as long as the node.
#[derive(Clone, Default)]
pub(crate) struct Tasks {
    pub(crate) stop: CancellationToken,
    tasks: TaskTracker,
}

impl Tasks {
    /// Spawns a task that [`Tasks::stop`] waits for. The task must end by itself once the `stop` token is canceled.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Tasks are boxed so that tokio's task machinery is compiled once for all of them.
        self.tasks.spawn(task.boxed());
    }

    /// Spawns a task that is dropped when the node stops.
    pub(crate) fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.stop.clone().run_until_cancelled_owned(task).map(drop));
    }

    /// Refreshes a key set for as long as a port uses it.
    pub(crate) fn refresh_keys(&self, keys: Arc<Jwks>, rechecks: &Arc<Rechecks>) {
        self.spawn(keys.keep(self.stop.clone(), rechecks.trigger()));
    }

    /// Cancels the `stop` token, and waits for every task to end.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
