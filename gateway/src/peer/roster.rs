//! The query for a node's agents on one route, which `route::roster` keeps.
//!
//! ```text
//! GET /piko/v1/node/roster?route=tcp:acme/db   → [{"key": 1, "priority": 0, "is_healthy": true}, …]
//! ```

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::send::send_response;
use piko_wire::RouteId;
use tokio::time::timeout;
use tracing::debug;

use super::query::{QUERY_TIMEOUT, query_best_path};
use crate::route::roster::FetchRoster;
use crate::route::{Links, Router};

pub(super) const PATH: &str = "/roster";
const PARAMETER: &str = "route=";

/// Queries nodes over these links.
pub(crate) fn fetcher(links: Arc<Links>) -> FetchRoster {
    Box::new(move |node, route| {
        let links = links.clone();
        Box::pin(async move {
            let path = format!("{PATH}?{PARAMETER}{route}");
            let response = query_best_path(&links, &node, &Method::GET, &path).await.ok()?;
            serde_json::from_slice(&response.body).ok()
        })
    })
}

/// Responds without a permit for queries, since a client's request is waiting.
pub(super) async fn serve(incoming: Incoming, router: &Router) {
    let parameter = incoming.request.uri().query().and_then(|query| query.strip_prefix(PARAMETER));
    let mut response = Response::new(Full::<Bytes>::default());
    match parameter.and_then(|route| route.parse::<RouteId>().ok()) {
        Some(route) => {
            *response.body_mut() = serde_json::to_vec(&router.roster(&route)).unwrap_or_default().into()
        }
        None => *response.status_mut() = StatusCode::BAD_REQUEST,
    }
    if !matches!(timeout(QUERY_TIMEOUT, send_response(incoming.respond, response)).await, Ok(Ok(()))) {
        debug!("failed to send a roster to a peer");
    }
}
