//! The search across the cluster for a listener's siblings, which are the listeners of other agents on its route.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;
use piko_wire::RouteId;
use tokio::time::timeout;

use crate::peer::query::query_over;
use crate::route::registry::Registry;
use crate::route::registry::siblings::Siblings;
use crate::upstream::state::PortState;

/// The path of the peer request, followed by `?AGENT&ROUTE` with the route in hex. Nodes up to 0.5.0 respond with 404.
const PATH: &str = "/siblings";
/// The maximum number of concurrent queries of one node. They share the peer's permits with replication, which matters
/// more.
pub(crate) const MAX_QUERIES: usize = 2;
/// The maximum number of nodes that are queried for one listener.
const MAX_NODES: usize = 8;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects what the agents other than `agent` have on `route`. A node that does not respond is left out.
pub(crate) async fn find(shared: &PortState, route: &RouteId, agent: u32) -> Siblings {
    let mut all = shared.registry.siblings(route, agent);
    for node in shared.registry.sibling_nodes(route, agent).iter().take(MAX_NODES) {
        let _permit = shared.sibling_queries.acquire().await;
        let Some(link) = shared.links.good(node) else { continue };
        let target = format!("{PATH}?{agent}&{}", hex::encode(route.to_string()));
        if let Ok(Ok(response)) = timeout(QUERY_TIMEOUT, query_over(&link, &Method::GET, &target)).await
            && let Ok(remote) = serde_json::from_slice::<Siblings>(&response.body)
        {
            all.guards.extend(remote.guards);
            all.is_serving |= remote.is_serving;
        }
    }
    all
}

/// Handles another node's query. Returns `None` for any other peer request.
pub(crate) fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    registry: &Registry,
) -> Option<Response<Full<Bytes>>> {
    if method != Method::GET || path != PATH {
        return None;
    }
    let (agent, route) = query?.split_once('&')?;
    let route = String::from_utf8(hex::decode(route).ok()?).ok()?.parse().ok()?;
    let siblings = registry.siblings(&route, agent.parse().ok()?);
    let body = serde_json::to_vec(&siblings).ok()?;
    Some(Response::new(body.into()))
}
