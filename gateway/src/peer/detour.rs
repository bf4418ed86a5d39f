//! Detours for queries, by which tables and replicated stores cross a broken link as requests do.
//!
//! ```text
//! POST /piko/v1/node/through/NODE/METHOD/PATH?QUERY  → that node's response, with x-piko-through
//! ```
//! The third node uses only its direct link, so a query crosses at most two. The method is always `POST`, which the admin
//! port does not forward. A 404 without the header means that nothing was sent on, as with release 0.5.0.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use piko_wire::headers::THROUGH;
use rand::seq::SliceRandom as _;

use super::query::{QueryError, QueryResponse, query_over};
use crate::cluster::RemoteNode;
use crate::route::Links;

pub(super) const PREFIX: &str = "/through/";
/// Third nodes that one query tries.
const MAX_ATTEMPTS: usize = 3;

/// Queries a node over the best path that exists now: a healthy link, a detour, or a suspect link.
pub(super) async fn query(
    links: &Links,
    node: &RemoteNode,
    method: &Method,
    path: &str,
) -> Result<QueryResponse, QueryError> {
    if let Some(link) = links.good(node) {
        return query_over(&link, method, path).await;
    }
    let mut detours: Vec<_> =
        links.table().linked_to(node).iter().filter_map(|via| links.good(via)).collect();
    detours.shuffle(&mut rand::rng());
    let target = format!("{PREFIX}{}/{method}{path}", node.id);
    for link in detours.iter().take(MAX_ATTEMPTS) {
        let response = query_over(link, &Method::POST, &target).await?;
        if response.headers.contains_key(THROUGH) {
            return Ok(response);
        }
        if response.status != StatusCode::NOT_FOUND {
            return Err(QueryError::Failed("no response through another node".to_owned()));
        }
    }
    query_over(&*links.target(node).ok_or(QueryError::NoLink)?, method, path).await
}

/// Passes a query on. Returns `None` for any other query, and without a healthy link to its node.
pub(crate) async fn respond(
    method: &Method,
    path: &str,
    query: Option<&str>,
    links: &Links,
) -> Option<Response<Full<Bytes>>> {
    let (node, method, path) = parse(path).filter(|_| method == Method::POST)?;
    let (link, _) = links.by_id(&node.parse().ok()?).filter(|(_, is_good)| *is_good)?;
    let target = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let mut response = Response::default();
    match query_over(&link, &method, &target).await {
        Ok(QueryResponse { status, mut headers, body }) => {
            headers.insert(THROUGH, 1.into());
            *response.status_mut() = status;
            *response.headers_mut() = headers;
            *response.body_mut() = Full::new(body);
        }
        Err(_) => *response.status_mut() = StatusCode::BAD_GATEWAY,
    }
    Some(response)
}

/// The node, method and path of the inner query.
fn parse(path: &str) -> Option<(&str, Method, &str)> {
    let (node, rest) = path.strip_prefix(PREFIX)?.split_once('/')?;
    let (method, path) = rest.split_at(rest.find('/')?);
    (!path.starts_with(PREFIX)).then_some((node, method.parse().ok()?, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detour_cannot_contain_another() {
        assert_eq!(parse("/through/b/GET/news"), Some(("b", Method::GET, "/news")));
        for path in ["/through/b/POST/through/c/GET/news", "/through/b/GET", "/through/b//news", "/news"] {
            assert_eq!(parse(path), None, "{path}");
        }
    }
}
