//! Status queries to other nodes, for the routes that cover the whole cluster.

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use piko_wire::NodeId;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::admin::message::query::target;
use crate::admin::state::State;
use crate::cluster::{NodeView, Status};
use crate::peer::query;

/// Kept short for interactive use.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The responses of all other nodes that should be there, and the IDs of those that gave none.
pub(crate) async fn fetch_all<T: DeserializeOwned>(
    state: &State,
    path: &str,
    query: Option<&str>,
) -> (Vec<T>, Vec<NodeId>) {
    let nodes = state.table.other_members();
    let responses = join_all(nodes.iter().map(|node| fetch(state, node, path, query))).await;
    let failed = nodes.into_iter().zip(&responses).filter(|(_, response)| response.is_none());
    let unresponsive = failed.map(|(node, _)| node.identity.id).collect();
    (responses.into_iter().flatten().collect(), unresponsive)
}

/// The response of another node, or `None` if it does not respond or is too old to have the route.
pub(crate) async fn fetch<T: DeserializeOwned>(
    state: &State,
    node: &NodeView,
    path: &str,
    query: Option<&str>,
) -> Option<T> {
    if node.status != Status::Active {
        return None;
    }
    let path = target(path, query);
    let request = query::query(&state.links, &node.identity.id, &Method::GET, &path);
    let response = timeout(QUERY_TIMEOUT, request).await.ok()?.ok()?;
    if !response.status.is_success() {
        return None;
    }
    serde_json::from_slice(&response.body).ok()
}
