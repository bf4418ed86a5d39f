//! Read-only inspector queries: lists, single exchanges and diffs.
//!
//! They come from the inspector's own port or, if `inspect.nodes` allows it, from a node over a tunnel.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use piko_tunnel::handshake::INSPECT_PATH;
use piko_tunnel::stream::send::send_response;
use piko_units::text::escape_json;
use piko_wire::headers;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::debug;

use super::filter::Filter;
use super::{curl, diff, har, view};
use crate::recording::exchange::CapturedExchange;
use crate::recording::ring::Ring;

/// The default number of exchanges in a list.
const DEFAULT_LIMIT: usize = 200;
/// The long-poll timeout for a node, which itself gives up after 15 seconds.
const NODE_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for a node to read a response.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// A response, or an error status with a message for the user.
pub(crate) type ApiResult = Result<Response<Full<Bytes>>, (StatusCode, String)>;

/// Handles a path under `/api/`. `wait` is the long-poll timeout of `news`.
pub(crate) async fn handle(ring: &Arc<Ring>, path: &str, query: &str, wait: Duration) -> ApiResult {
    if path == "news" {
        return Ok(json(&news(ring, query, wait).await?));
    }
    let guard = ring.query_lock.clone().lock_owned().await;
    let ring = ring.clone();
    let path = path.to_owned();
    let query = query.to_owned();
    // A query may search all recorded bodies, so it must not run on a thread that serves traffic.
    let task = spawn_blocking(move || {
        let response = run_query(&ring, &path.split('/').collect::<Vec<_>>(), &query);
        drop(guard);
        response
    });
    task.await.unwrap_or_else(|e| Err((StatusCode::INTERNAL_SERVER_ERROR, e.to_string())))
}

fn run_query(ring: &Ring, path: &[&str], query: &str) -> ApiResult {
    let whole = |id| Ok(view::whole(&*one(ring, id)?, &ring.secrets));
    match path {
        ["har"] => {
            // There is no default limit, because a partial archive would look complete.
            let (mut found, _) = found(ring, &filter(query)?, usize::MAX);
            found.reverse();
            Ok(json(&har::archive(found.iter().map(|one| &**one), &ring.secrets)))
        }
        ["requests"] => {
            let (found, more) = found(ring, &filter(query)?, DEFAULT_LIMIT);
            let lines: Vec<_> = found.iter().map(|one| view::line(one, &ring.secrets)).collect();
            let mut list = state(ring);
            list["requests"] = lines.into();
            list["more"] = more.into();
            Ok(json(&list))
        }
        ["requests", id] => Ok(json(&whole(id)?)),
        ["requests", id, "curl"] => {
            let command = curl::command(&*one(ring, id)?, &ring.secrets);
            Ok(typed_response(format!("{command}\n"), "text/plain; charset=utf-8"))
        }
        ["requests", id, "diff", other] => {
            Ok(json(&json!({ "differences": diff::between(&whole(id)?, &whole(other)?) })))
        }
        _ => Err(not_found()),
    }
}

/// Returns the path and query string if a tunnel request is an inspector query, such as `requests?status=5xx`. Proxied
/// traffic is told apart by its listener header.
pub(crate) fn parse_query<B>(request: &Request<B>) -> Option<(String, String)> {
    if request.method() != Method::GET || request.headers().contains_key(headers::LISTENER) {
        return None;
    }
    let path = request.uri().path().strip_prefix(INSPECT_PATH)?;
    Some((path.to_owned(), request.uri().query().unwrap_or_default().to_owned()))
}

/// Responds to a node's inspector query.
pub(crate) async fn respond((path, query): (String, String), ring: Arc<Ring>, respond: SendResponse<Bytes>) {
    let response = handle(&ring, &path, &query, NODE_POLL_TIMEOUT).await.unwrap_or_else(error_response);
    match timeout(SEND_TIMEOUT, send_response(respond, response)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "failed to respond to a node's inspector query"),
        Err(_) => debug!("timed out sending an inspector response to a node"),
    }
}

/// Returns the state of the ring, which is included in every list.
pub(crate) fn state(ring: &Ring) -> Value {
    json!({ "version": ring.version(), "lost": ring.lost(), "used_bytes": ring.used() })
}

async fn news(ring: &Ring, query: &str, wait: Duration) -> Result<Value, (StatusCode, String)> {
    let bad_request = || (StatusCode::BAD_REQUEST, "expected a query like ?after=1".to_owned());
    let recorded =
        query.strip_prefix("after=").and_then(|recorded| recorded.parse().ok()).ok_or_else(bad_request)?;
    // After a timeout, the client polls again.
    let _ = timeout(wait, ring.wait_for_change(recorded)).await;
    Ok(state(ring))
}

fn filter(query: &str) -> Result<Filter, (StatusCode, String)> {
    Filter::parse(query).map_err(|message| (StatusCode::BAD_REQUEST, message))
}

/// Returns the matching exchanges, newest first, and the number of further matches beyond the limit.
fn found(ring: &Ring, filter: &Filter, default_limit: usize) -> (Vec<Arc<CapturedExchange>>, usize) {
    let mut found = ring.all();
    found.retain(|exchange| filter.matches(exchange, &ring.secrets));
    let more = found.len().saturating_sub(filter.limit.unwrap_or(default_limit));
    found.truncate(found.len() - more);
    (found, more)
}

pub(super) fn one(ring: &Ring, id: &str) -> Result<Arc<CapturedExchange>, (StatusCode, String)> {
    let found = id.parse().ok().and_then(|id| ring.one(id));
    found.ok_or_else(|| (StatusCode::NOT_FOUND, format!("request {id} not found; it may have been evicted")))
}

pub(crate) fn not_found() -> (StatusCode, String) {
    (StatusCode::NOT_FOUND, "not found".to_owned())
}

pub(crate) fn error_response((status, message): (StatusCode, String)) -> Response<Full<Bytes>> {
    let mut response = json(&json!({ "error": message }));
    *response.status_mut() = status;
    response
}

/// Builds a JSON response, which is safe to print on a terminal whatever a client has sent.
pub(crate) fn json(value: &Value) -> Response<Full<Bytes>> {
    typed_response(format!("{}\n", escape_json(&value.to_string())), "application/json")
}

pub(crate) fn typed_response(body: impl Into<Bytes>, kind: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::mpsc;

    use http::HeaderMap;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::config::InspectConfig;
    use crate::recording::capture::RecordedRequest;
    use crate::recording::exchange::RequestHead;

    /// The default list limit must not silently truncate an export.
    #[tokio::test]
    async fn archive_is_complete_and_list_counts_the_remainder() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        for _ in 0..DEFAULT_LIMIT + 30 {
            let path = "/".parse().unwrap();
            let host = String::new();
            let headers = HeaderMap::new();
            let request_head = RequestHead { method: Method::GET, path, host, headers, upgrade: None };
            RecordedRequest::begin(&ring, "a", request_head, None)
                .unwrap()
                .response_head(StatusCode::OK, &HeaderMap::new());
        }
        let read = async |path, query| -> Value {
            let body = run_query(&ring, &[path], query).unwrap().into_body();
            serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap()
        };
        let archive = read("har", "").await;
        assert_eq!(archive["log"]["entries"].as_array().unwrap().len(), DEFAULT_LIMIT + 30);
        for (query, shown) in [("", DEFAULT_LIMIT), ("limit=5", 5), ("limit=1000", DEFAULT_LIMIT + 30)] {
            let list = read("requests", query).await;
            assert_eq!(list["requests"].as_array().unwrap().len(), shown, "{query}");
            assert_eq!(list["more"], DEFAULT_LIMIT + 30 - shown, "{query}");
        }
    }

    /// A search through all bodies must not stall the requests on its tunnel.
    #[tokio::test]
    async fn query_does_not_block_traffic() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let request_head = RequestHead {
            method: Method::GET,
            path: "/".parse().unwrap(),
            host: String::new(),
            headers: HeaderMap::new(),
            upgrade: None,
        };
        drop(RecordedRequest::begin(&ring, "a", request_head, None).unwrap());
        let one = ring.one(1).unwrap();
        let (begin, begun) = mpsc::channel();
        let (end, ended) = mpsc::channel::<()>();
        // Holding the lock blocks the query until the runtime thread has made progress.
        let slow = std::thread::spawn(move || {
            let _kept = one.up.kept.lock();
            begin.send(()).unwrap();
            ended.recv_timeout(Duration::from_secs(5)).is_ok()
        });
        begun.recv().unwrap();
        let task = tokio::spawn(async move { handle(&ring, "requests/1", "", NODE_POLL_TIMEOUT).await });
        tokio::task::yield_now().await;
        // The receiver is gone if it has timed out.
        let _ = end.send(());
        assert!(slow.join().unwrap(), "the query blocked the runtime thread");
        assert_eq!(task.await.unwrap().unwrap().status(), StatusCode::OK);
    }
}
