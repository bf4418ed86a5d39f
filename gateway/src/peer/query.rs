//! Queries to another node about itself over the peer link, for `?forward=` on the admin port and for [`super::sync`].
//!
//! The first node authenticates the client, and no credentials cross the link. The other node responds from its own
//! state, and passes a query on only for a [`super::detour`].

use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use h2::Reason;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use piko_tunnel::handshake::INSPECT_PATH;
use piko_tunnel::session::agent::Incoming;
use piko_tunnel::stream::receive::Receiver;
use piko_tunnel::stream::send::send_response;
use piko_wire::{NodeId, headers};
use rand::seq::SliceRandom as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

use crate::cluster::RemoteNode;
use crate::route::transport::{RequestSender, ResponseHead, StreamError, StreamErrorKind, Transport};
use crate::route::{Links, Target};

/// The timeout for the complete response.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for a link. A node that has just joined is linked within milliseconds.
const LINK_WAIT: Duration = Duration::from_secs(1);
/// The maximum response size. The metrics and status of a busy node are far smaller.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The path prefix of queries. Client traffic may use any path, but always carries the listener header.
pub(crate) const PREFIX: &str = "/piko/v1/node";
/// The path of a stream that is not a query, but carries the connection of a resumed tunnel.
pub(crate) const RESUME_PATH: &str = "/resume";
/// The path of the query for a node's time. The admin port does not serve it, nor do nodes up to 0.5.0.
pub(crate) const CLOCK_PATH: &str = "/clock";
const PING_PATH: &str = "/health";
pub(super) const DETOUR_PREFIX: &str = "/through/";
/// The maximum number of third nodes that one query tries.
const MAX_DETOURS: usize = 3;

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    /// No link to the node came up within [`LINK_WAIT`].
    #[error("no link to that node")]
    NoLink,
    /// The connection or stream failed.
    #[error("query failed: {0}")]
    Failed(String),
    /// The remote side refused the stream.
    #[error("query refused by the remote side")]
    Refused,
    /// The response was not complete within [`QUERY_TIMEOUT`].
    #[error("no response within {QUERY_TIMEOUT:?}")]
    Timeout,
    /// The response exceeds [`MAX_RESPONSE_BYTES`].
    #[error("response exceeds {MAX_RESPONSE_BYTES} bytes")]
    TooLarge,
    /// The response could not be decoded.
    #[error("malformed response")]
    Malformed,
}

/// A function that handles another node's query, given its method, path and query string.
pub(crate) type QueryHandler =
    Arc<dyn Fn(Method, String, Option<String>) -> BoxFuture<'static, FullResponse> + Send + Sync>;
type FullResponse = Response<Full<Bytes>>;

/// A buffered response of at most [`MAX_RESPONSE_BYTES`].
pub(crate) struct QueryResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Queries one of a node's admin routes. If no path to the node exists, it waits up to [`LINK_WAIT`] for a link.
pub(crate) async fn query(
    links: &Links,
    node: &NodeId,
    method: &Method,
    path: &str,
) -> Result<QueryResponse, QueryError> {
    if !links.by_id(node).is_some_and(|(_, is_good)| is_good)
        && let Some(node) = links.table().active_remotes().into_iter().find(|remote| remote.id == *node)
    {
        match query_best_path(links, &node, method, path).await {
            Err(QueryError::NoLink) => {}
            result => return result,
        }
    }

    let target = timeout(LINK_WAIT, wait_for_link(links, node)).await.map_err(|_| QueryError::NoLink)?;
    query_over(&target, method, path).await
}

/// Queries a node over the best path that exists now: a healthy link, a detour, or a suspect link.
pub(super) async fn query_best_path(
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
    let target = format!("{DETOUR_PREFIX}{}/{method}{path}", node.id);
    for link in detours.iter().take(MAX_DETOURS) {
        let response = query_over(link, &Method::POST, &target).await?;
        if response.headers.contains_key(headers::THROUGH) {
            return Ok(response);
        }
        if response.status != StatusCode::NOT_FOUND {
            return Err(QueryError::Failed("no response through another node".to_owned()));
        }
    }

    let suspect_link = links.target(node).ok_or(QueryError::NoLink)?;
    query_over(&suspect_link, method, path).await
}

/// Queries the node at the remote end of a link.
pub(crate) async fn query_over(
    link: &Target,
    method: &Method,
    path: &str,
) -> Result<QueryResponse, QueryError> {
    let (lane, sender) = link.open().await;
    exchange(&lane.transport, sender, method, &format!("{PREFIX}{path}")).await
}

/// Queries a node over a connection that is not a link yet.
pub(super) async fn query_connection(
    transport: &Transport,
    method: &Method,
    path: &str,
) -> Result<QueryResponse, QueryError> {
    exchange(transport, transport.ready().await, method, &format!("{PREFIX}{path}")).await
}

/// Queries an agent's inspector, for example with `requests?status=5xx`.
pub(crate) async fn query_agent(agent: &Target, path: &str) -> Result<QueryResponse, QueryError> {
    let (lane, sender) = agent.open().await;
    exchange(&lane.transport, sender, &Method::GET, &format!("{INSPECT_PATH}{path}")).await
}

/// Sends a query and buffers its response, within [`QUERY_TIMEOUT`].
async fn exchange(
    transport: &Transport,
    sender: Result<RequestSender, StreamError>,
    method: &Method,
    path: &str,
) -> Result<QueryResponse, QueryError> {
    let read_response = async {
        let (head, mut rest) = send(transport, sender, method, path).await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(chunk) = rest.data().await {
            let chunk = chunk.map_err(failed)?;
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(QueryError::TooLarge);
            }
            body.extend_from_slice(&chunk);
        }
        Ok(QueryResponse { status: head.status, headers: head.headers, body: body.freeze() })
    };
    timeout(QUERY_TIMEOUT, read_response).await.map_err(|_| QueryError::Timeout)?
}

/// Sends a bodiless request and waits for the final response head.
async fn send(
    transport: &Transport,
    sender: Result<RequestSender, StreamError>,
    method: &Method,
    path: &str,
) -> Result<Response<Receiver>, QueryError> {
    let request =
        Request::builder().method(method).uri(format!("http://piko{path}")).body(()).map_err(failed)?;
    let mut response = transport.send_query(sender.map_err(failed)?, request).map_err(failed)?;
    loop {
        match transport.next_head(&mut response).await {
            Ok(ResponseHead::Final(response)) => return Ok(response),
            Ok(ResponseHead::Informational(_)) => {}
            Err(error) if error.kind() == StreamErrorKind::Refused => return Err(QueryError::Refused),
            Err(error) => return Err(failed(error)),
        }
    }
}

/// Waits until the other end sends any response, even a refusal, or the link fails.
pub(crate) async fn ping(target: &Target) {
    let (lane, sender) = target.open().await;
    if let Err(error) = send(&lane.transport, sender, &Method::HEAD, &format!("{PREFIX}{PING_PATH}")).await {
        debug!(%error, "peer health query failed");
    }
}

/// Waits for a link to the node.
async fn wait_for_link(links: &Links, node: &NodeId) -> Arc<Target> {
    let mut changes = links.subscribe();
    loop {
        if let Some((target, _)) = links.by_id(node) {
            return target;
        }
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn failed(error: impl std::fmt::Display) -> QueryError {
    QueryError::Failed(error.to_string())
}

/// Returns the path after the query prefix, or `None` if the stream is not a query.
pub(crate) fn query_path<B>(request: &Request<B>) -> Option<&str> {
    if request.headers().contains_key(headers::LISTENER) {
        return None;
    }
    request.uri().path().strip_prefix(PREFIX).filter(|path| path.starts_with('/'))
}

/// Responds to a peer's query once it has a permit. The link's stream limit bounds the queries that wait.
pub(crate) async fn serve_query(incoming: Incoming, query_handler: &QueryHandler, permits: &Semaphore) {
    let Incoming { request, mut respond } = incoming;
    let Some(path) = query_path(&request) else { return respond.send_reset(Reason::PROTOCOL_ERROR) };
    let method = request.method().clone();
    let path = path.to_owned();
    let query = request.uri().query().map(str::to_owned);

    let serve = async {
        // A ping that waited would make a busy node look unresponsive.
        let is_ping = method == Method::HEAD && path == PING_PATH;
        let _permit = tokio::select! {
            biased;
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return Ok(()),
            () = ready(()), if is_ping => None,
            permit = permits.acquire() => permit.ok(),
        };
        send_response(respond, query_handler(method, path, query).await).await
    };
    // The querying node gives up after the same timeout.
    match timeout(QUERY_TIMEOUT, serve).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "failed to respond to a peer's query"),
        Err(_) => debug!("timed out responding to a peer's query"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn client_traffic_is_never_a_query() {
        let request = |path: &str, listener: Option<&str>| {
            let builder = Request::builder().uri(format!("http://x{path}"));
            let builder = listener.iter().fold(builder, |b, name| b.header(headers::LISTENER, *name));
            builder.body(()).unwrap()
        };
        assert_eq!(query_path(&request("/piko/v1/node/ready", None)), Some("/ready"));
        // A client request always carries the listener header, whatever its path.
        assert_eq!(query_path(&request("/piko/v1/node/ready", Some("my-endpoint"))), None);
        assert_eq!(query_path(&request("/piko/v1/nodes", None)), None);
        assert_eq!(query_path(&request("/ready", None)), None);
    }
}
