//! The check whether another node can take over this one's clients and agents.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::Method;
use piko_wire::NodeId;
use tokio::time::timeout;

use super::query::query;
use crate::route::Links;

/// The timeout for a node's response. It is longer than a query waits for a link, which a node that is shutting down no
/// longer accepts.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the number of other nodes that are ready.
pub(crate) async fn count_ready(links: &Links) -> usize {
    let nodes = links.table().active_remotes();
    let all = join_all(nodes.iter().map(|node| timeout(TIMEOUT, is_ready(links, &node.id)))).await;
    all.into_iter().filter(|is_ready| *is_ready == Ok(true)).count()
}

async fn is_ready(links: &Links, node: &NodeId) -> bool {
    query(links, node, &Method::GET, "/ready").await.is_ok_and(|response| response.status.is_success())
}

/// The readiness of the other nodes, taken together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// At least one node is ready.
    SomeReady,
    /// Every node has refused or failed the query, or there is no other node.
    NoneReady,
    /// No node has said that it is ready, and a response is overdue.
    Unknown,
}

/// Returns the readiness of the other nodes. Each is queried, because one that is starting, drained or shutting down is
/// an active member too.
pub(crate) async fn of_others(links: &Links) -> Readiness {
    let nodes = links.table().active_remotes();
    let pending: FuturesUnordered<_> = nodes.iter().map(|node| is_ready(links, &node.id)).collect();
    match timeout(TIMEOUT, pending.any(std::future::ready)).await {
        Ok(true) => Readiness::SomeReady,
        Ok(false) => Readiness::NoneReady,
        Err(_) => Readiness::Unknown,
    }
}
