//! The wait for a change that may give a request an upstream.

use tokio::sync::watch;

/// Subscriptions to this node's upstreams, to the other nodes' tables and to the links.
pub(super) struct RoutingChanges {
    pub(super) local: watch::Receiver<u64>,
    pub(super) remote: watch::Receiver<u64>,
    pub(super) links: watch::Receiver<u64>,
}

impl RoutingChanges {
    /// Completes once the upstreams, the tables or the links have changed since the last call.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            () = changed(&mut self.local) => {}
            () = changed(&mut self.remote) => {}
            () = changed(&mut self.links) => {}
        }
    }
}

/// Waits for a change. Never completes once the sender is dropped.
async fn changed(watch: &mut watch::Receiver<u64>) {
    if watch.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
