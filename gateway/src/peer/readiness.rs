//! Whether another node can take over this one's clients and agents.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Method;
use tokio::time::timeout;

use super::query::query;
use crate::route::Links;

/// Longer than a query waits for a link, which a node that is shutting down no longer accepts.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether another node is ready, or `None` if a response is overdue. Each one is queried, because a node that is
/// starting, drained or shutting down is an active member too.
pub(crate) async fn any_ready(links: &Links) -> Option<bool> {
    let nodes = links.table().active_remotes();
    let mut pending: FuturesUnordered<_> =
        nodes.iter().map(|node| query(links, &node.id, &Method::GET, "/ready")).collect();
    let any = async {
        while let Some(response) = pending.next().await {
            if response.is_ok_and(|response| response.status.is_success()) {
                return true;
            }
        }
        false
    };
    timeout(TIMEOUT, any).await.ok()
}
