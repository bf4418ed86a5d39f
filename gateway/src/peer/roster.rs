//! The query for a node's agents on one route, which `route::roster` keeps.
//!
//! ```text
//! GET /piko/v1/node/roster?route=tcp:acme/db   → [{"key": 1, "priority": 0, "is_healthy": true}, …]
//! GET /piko/v1/node/roster?claim=tcp:5432&route=tcp:acme/db   → only those that may serve this host or port
//! ```
//! The claim comes first, so that a node that does not know it refuses the query.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::send::send_response;
use tokio::time::timeout;
use tracing::debug;

use super::query::{QUERY_TIMEOUT, query_best_path};
use crate::names::Resource;
use crate::route::roster::{FetchRoster, RosterQuery};
use crate::route::{Links, Router};

pub(super) const PATH: &str = "/roster";
const ROUTE: &str = "route=";
const CLAIM: &str = "claim=";

/// Returns the function by which the router queries rosters over these links.
pub(crate) fn fetcher(links: Arc<Links>) -> FetchRoster {
    Box::new(move |node, RosterQuery { route, claim }| {
        let links = links.clone();
        Box::pin(async move {
            let path = match claim {
                Some(claim) => format!("{PATH}?{CLAIM}{}&{ROUTE}{route}", claim.encode()),
                None => format!("{PATH}?{ROUTE}{route}"),
            };
            let response = query_best_path(&links, &node, &Method::GET, &path).await.ok()?;
            serde_json::from_slice(&response.body).ok()
        })
    })
}

/// Responds to another node's roster query. Unlike other queries it takes no permit, since a client's request is
/// waiting.
pub(super) async fn serve(incoming: Incoming, router: &Router) {
    let mut response = Response::new(Full::<Bytes>::default());
    match incoming.request.uri().query().and_then(parse) {
        Some(query) => {
            *response.body_mut() = serde_json::to_vec(&router.roster(&query)).unwrap_or_default().into()
        }
        None => *response.status_mut() = StatusCode::BAD_REQUEST,
    }

    let sent = timeout(QUERY_TIMEOUT, send_response(incoming.respond, response)).await;
    if !matches!(sent, Ok(Ok(()))) {
        debug!("failed to send a roster to a peer");
    }
}

fn parse(query: &str) -> Option<RosterQuery> {
    let (claim, route) = match query.strip_prefix(CLAIM) {
        Some(rest) => {
            let (claim, route) = rest.split_once('&')?;
            (Some(Resource::decode(claim)?), route)
        }
        None => (None, query),
    };
    Some(RosterQuery { route: route.strip_prefix(ROUTE)?.parse().ok()?, claim })
}
