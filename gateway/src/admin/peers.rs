//! Status queries to other nodes, for the routes that cover the whole cluster.

use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::query::target;
use super::state::State;
use crate::cluster::{NodeView, Status};
use crate::peer::query;

/// Kept short for interactive use.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The response of another node, or `None` if it does not respond or is too old to have the route.
pub(super) async fn fetch<T: DeserializeOwned>(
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
    serde_json::from_slice(&response.body).ok().filter(|_| response.status.is_success())
}
