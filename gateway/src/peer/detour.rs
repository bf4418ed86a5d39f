//! Detours for queries, by which tables and replicated stores cross a broken link as requests do.
//!
//! ```text
//! POST /piko/v1/node/through/NODE/METHOD/PATH?QUERY  → that node's response, with x-piko-through
//! ```
//! The third node uses only its direct link, so a query crosses at most two. The method is always `POST`, which the
//! admin port does not forward. A 404 without the header means that nothing was sent on, as with release 0.5.0.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use piko_wire::headers::THROUGH;

use super::query::{DETOUR_PREFIX, QueryResponse, query_over};
use crate::route::Links;

/// Forwards a query to the node that its path names. Returns `None` if the query is not a detour, or if there is no
/// healthy link to that node.
pub(crate) async fn respond(
    method: &Method,
    path: &str,
    query: Option<&str>,
    links: &Links,
) -> Option<Response<Full<Bytes>>> {
    if method != Method::POST {
        return None;
    }
    let (node, method, path) = parse(path)?;
    let (link, is_good) = links.by_id(&node.parse().ok()?)?;
    if !is_good {
        return None;
    }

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

/// Parses the node, method and path of the inner query, which must not be another detour.
fn parse(path: &str) -> Option<(&str, Method, &str)> {
    let (node, rest) = path.strip_prefix(DETOUR_PREFIX)?.split_once('/')?;
    let (method, path) = rest.split_at(rest.find('/')?);
    if path.starts_with(DETOUR_PREFIX) {
        return None;
    }
    Some((node, method.parse().ok()?, path))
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
