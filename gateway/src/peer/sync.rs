//! Internal queries over a peer link: the identity check and table synchronization.
//!
//! ```text
//! HEAD /piko/v1/node/news                    → x-piko-node-id, x-piko-node-epoch
//! GET  /piko/v1/node/news?epoch=..&have=..   → the same, and table messages: its links, and what is newer than `have`
//! ```
//! `HEAD` is sent once, before a link is used. A restarted or unrelated node may be listening at the address, and the
//! link would keep stale routes alive. `GET` is polled while gossip packets are not getting through.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use http_body_util::Full;
use piko_cluster::{Message, encoding};
use piko_tunnel::handshake;
use piko_tunnel::session::node::Opener;

use super::query::{QueryError, query_best_path, query_connection};
use crate::cluster::{RemoteNode, Table};
use crate::route::Links;

const UPDATES_PATH: &str = "/news";
/// The ID of the responding node.
const NODE: HeaderName = handshake::NODE_ID;
/// The epoch of the responding node's process, which changes on restart.
const EPOCH: HeaderName = HeaderName::from_static("x-piko-node-epoch");

/// Returns whether the remote end of a connection is the process that was dialed.
pub(super) async fn is_expected_process(opener: &Opener, node: &RemoteNode) -> Result<bool, QueryError> {
    let response = query_connection(&opener.clone().into(), &Method::HEAD, UPDATES_PATH).await?;
    Ok(identifies(&response.headers, node))
}

fn identifies(headers: &HeaderMap, node: &RemoteNode) -> bool {
    let has =
        |name, expected: &str| headers.get(name).is_some_and(|value| value.as_bytes() == expected.as_bytes());
    has(NODE, node.id.as_str()) && has(EPOCH, &node.epoch.to_string())
}

/// Fetches the table messages newer than version `have`, which gossip failed to deliver.
pub(super) async fn try_updates(
    links: &Links,
    node: &RemoteNode,
    have: u64,
) -> Result<Vec<Message>, QueryError> {
    let path = format!("{UPDATES_PATH}?epoch={}&have={have}", node.epoch);
    let response = query_best_path(links, node, &Method::GET, &path).await?;
    // A detour ends at whichever process has the ID.
    if !identifies(&response.headers, node) {
        return Err(QueryError::Malformed);
    }
    encoding::decode_all(&response.body).ok_or(QueryError::Malformed)
}

/// Responds to an identity or synchronization query. Returns `None` for any other path.
pub(crate) fn respond(
    method: &Method,
    path: &str,
    query: Option<&str>,
    table: &Table,
) -> Option<Response<Full<Bytes>>> {
    if path != UPDATES_PATH {
        return None;
    }
    let identity = table.identity();
    let updates = match (method, query.and_then(parse_query)) {
        (&Method::GET, Some((epoch, have))) => encoding::encode_all(&table.news(epoch, have)),
        _ => Vec::new(),
    };

    let mut response = Response::new(Full::new(Bytes::from(updates)));
    if let Ok(id) = HeaderValue::from_str(identity.id.as_str()) {
        response.headers_mut().insert(NODE, id);
    }
    response.headers_mut().insert(EPOCH, identity.epoch.into());
    Some(response)
}

/// Parses the epoch and version from a query string.
fn parse_query(query: &str) -> Option<(u64, u64)> {
    let (epoch, have) = query.strip_prefix("epoch=")?.split_once("&have=")?;
    Some((epoch.parse().ok()?, have.parse().ok()?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http_body_util::BodyExt as _;
    use piko_cluster::{Caps, Config, Identity};

    use super::*;

    fn table() -> Table {
        let at = |port: u16| format!("127.0.0.1:{port}");
        let identity = Identity {
            id: "n".parse().unwrap(),
            epoch: 7,
            proxy_addr: at(1),
            admin_addr: at(2),
            peer_addr: at(4),
        };
        Table::new(Config { identity, caps: Caps { nodes: 9, endpoints: 9 }, max_packet: 1400 })
    }

    fn node(id: &str, epoch: u64) -> RemoteNode {
        let gossip_addr = "127.0.0.1:3".parse().unwrap();
        RemoteNode { id: id.parse().unwrap(), epoch, gossip_addr, peer_addr: "127.0.0.1:4".into() }
    }

    #[test]
    fn response_identifies_the_process() {
        let response = respond(&Method::HEAD, UPDATES_PATH, None, &table()).unwrap();
        assert!(identifies(response.headers(), &node("n", 7)));
        assert!(!identifies(response.headers(), &node("n", 6)), "an earlier process with the same ID");
        assert!(!identifies(response.headers(), &node("m", 7)));
        assert!(!identifies(&HeaderMap::new(), &node("n", 7)), "missing headers");
    }

    #[tokio::test]
    async fn updates_require_get_with_a_valid_query() {
        let body = async |method: Method, query| {
            let response = respond(&method, UPDATES_PATH, query, &table()).unwrap();
            response.into_body().collect().await.unwrap().to_bytes()
        };
        let updates = body(Method::GET, Some("epoch=7&have=0")).await;
        assert!(matches!(encoding::decode_all(&updates).unwrap()[..], [Message::Links { .. }, _]));
        for invalid in [None, Some(""), Some("epoch=7"), Some("epoch=7&have=-1"), Some("have=0&epoch=7")] {
            assert!(body(Method::GET, invalid).await.is_empty(), "{invalid:?}");
        }
        assert!(body(Method::HEAD, Some("epoch=7&have=0")).await.is_empty());
        assert!(respond(&Method::GET, "/ready", None, &table()).is_none());
    }
}
