//! A question to another node about itself, over the link: what `?forward=` on the admin port asks, and what links
//! ask for themselves, in `about`.
//!
//! The node that was asked first has checked who asks; over the link goes the question alone, no credential. The
//! other node answers from its own knowledge and asks nobody: a question makes one hop.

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
use tokio::time::timeout;
use tracing::debug;

use crate::route::{Links, Target};
use crate::transport::{RequestSender, ResponseHead, StreamError, StreamErrorKind, Transport};

/// The whole answer of the other node.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// A node that has just come is linked within milliseconds.
const LINK_WAIT: Duration = Duration::from_secs(1);
/// Largest answer passed on, bytes: metrics and status of a busy node are far below.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// What a question's path begins with. Traffic has a listener's header, and a path of its own.
const PREFIX: &str = "/piko/v1/node";

/// Why a node gave no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    /// There is no link to it, and none came within [`LINK_WAIT`].
    #[error("no link to that node")]
    NoLink,
    /// The link broke, or it would not.
    #[error("the other end did not answer: {0}")]
    Failed(String),
    /// It takes no such question.
    #[error("the other end takes no such question")]
    Refused,
    /// Nothing within the time, or not all of it.
    #[error("no answer within {QUERY_TIMEOUT:?}")]
    Timeout,
    /// An answer that cannot be meant.
    #[error("an answer of more than {MAX_RESPONSE_BYTES} bytes")]
    TooLarge,
    /// An answer to something else.
    #[error("an answer that is none")]
    Malformed,
}

/// What this node says of itself to another one that asks: a method, a path, and what is behind its question mark.
pub(crate) type QueryHandler =
    Arc<dyn Fn(Method, String, Option<String>) -> BoxFuture<'static, FullResponse> + Send + Sync>;
type FullResponse = Response<Full<Bytes>>;

/// A node's answer, held whole: at most [`MAX_RESPONSE_BYTES`] bytes.
pub(crate) struct QueryResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Asks a node for one of its admin port's routes.
pub(crate) async fn query(
    links: &Links,
    node: &NodeId,
    method: &Method,
    path: &str,
) -> Result<QueryResponse, QueryError> {
    let target = match timeout(LINK_WAIT, wait_for_link(links, node)).await {
        Ok(target) => target,
        Err(_) => return Err(QueryError::NoLink),
    };
    query_over(&target, method, path).await
}

/// Asks the node at the other end of a link.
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
    if let Err(error) = send(&lane.transport, sender, &Method::HEAD, &format!("{PREFIX}/health")).await {
        debug!(%error, "peer health query failed");
    }
}

/// The link to a node, as soon as there is one.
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

/// Is this stream of a peer's a question, and about what?
pub(crate) fn query_path<B>(request: &Request<B>) -> Option<&str> {
    if request.headers().contains_key(headers::LISTENER) {
        return None;
    }
    request.uri().path().strip_prefix(PREFIX).filter(|path| path.starts_with('/'))
}

/// Answers a peer's question. A stream that is none is reset.
pub(crate) async fn serve_query(incoming: Incoming, query_handler: &QueryHandler) {
    let Incoming { request, mut respond } = incoming;
    let Some(path) = query_path(&request) else { return respond.send_reset(Reason::PROTOCOL_ERROR) };
    let response = query_handler(request.method().clone(), path.to_owned(), request.uri().query().map(str::to_owned));
    // The node that asked does not wait longer either.
    match timeout(QUERY_TIMEOUT, async { send_response(respond, response.await).await }).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "failed to answer a peer's question"),
        Err(_) => debug!("a peer does not read the answer to its question"),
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
        // A client's request carries its endpoint, whatever its path.
        assert_eq!(query_path(&request("/piko/v1/node/ready", Some("my-endpoint"))), None);
        assert_eq!(query_path(&request("/piko/v1/nodes", None)), None);
        assert_eq!(query_path(&request("/ready", None)), None);
    }
}
