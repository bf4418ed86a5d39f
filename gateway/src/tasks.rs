//! The tasks that a node runs beside its ports, with their end.

use std::sync::Arc;

use piko_auth::Jwks;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Tasks that run as long as the node.
#[derive(Default)]
pub(crate) struct Tasks {
    pub(crate) stop: CancellationToken,
    tasks: TaskTracker,
}

impl Tasks {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Keeps published keys fresh, for as long as a port uses them.
    pub(crate) fn keep_keys(&self, keys: Arc<Jwks>) {
        self.spawn(keys.keep(self.stop.clone()));
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
