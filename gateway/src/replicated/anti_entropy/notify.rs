//! Notifications, by which a node has the others pull its changes at once.

use std::sync::Arc;

use http::{Method, StatusCode};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{PeerResponse, ROUND_INTERVAL, Replica, Replicator, argument, status};

/// A store that announces a change with `POST PATH?NODE`.
pub(crate) trait Notifying: Replica {
    fn changed(&self) -> &Notify;
}

impl<R: Notifying> Replicator<R> {
    /// Notifies the other nodes of each change on this node, until stopped.
    pub(crate) async fn announce_changes(self: Arc<Self>, stop: CancellationToken) {
        while stop.run_until_cancelled(self.announce_change()).await.is_some() {}
    }

    async fn announce_change(&self) {
        self.local.changed().notified().await;
        self.local.commit().await;
        for (node, response) in self.announce(R::PATH, self.peers.local_id().as_str()).await {
            if let Err(error) = response {
                debug!(node.id = %node, store = R::PATH, %error, "failed to notify a node of a change");
            }
        }
        sleep(ROUND_INTERVAL).await;
    }

    /// Handles another node's notification or pull. Returns `None` for any other peer request.
    pub(crate) fn handle_notification_or_pull(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<PeerResponse> {
        if path != R::PATH {
            return None;
        }
        if method != Method::POST {
            return Some(self.serve_pull(&argument(query)));
        }
        self.schedule(argument(query).parse().ok().filter(|node| self.peers.knows(node)));
        Some(status(StatusCode::NO_CONTENT))
    }
}
