//! A node's announcement over its peer links that it has left, for networks that lose the one in gossip packets.
//!
//! ```text
//! POST /piko/v1/node/goodbye?NODE&EPOCH
//! ```

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Response};
use http_body_util::Full;
use tokio::time::timeout;

use super::query::query_best_path;
use crate::cluster::Table;
use crate::route::Links;

const PATH: &str = "/goodbye";
/// How long to wait for the responses. It is longer than a round trip on a healthy link.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Reports to every node within reach that this one has left.
pub(crate) async fn send(links: &Links) {
    let identity = links.table().identity();
    let nodes = links.table().active_remotes();
    let target = format!("{PATH}?{}&{}", identity.id, identity.epoch);
    let sent = join_all(nodes.iter().map(|node| query_best_path(links, node, &Method::POST, &target)));
    let _ = timeout(TIMEOUT, sent).await;
}

/// Records another node's goodbye. Returns `None` for any other query.
pub(crate) fn respond(
    method: &Method,
    path: &str,
    query: Option<&str>,
    table: &Table,
) -> Option<Response<Full<Bytes>>> {
    if method != Method::POST || path != PATH {
        return None;
    }
    let (id, epoch) = query?.split_once('&')?;
    table.handle_goodbye(&id.parse().ok()?, epoch.parse().ok()?);
    Some(Response::default())
}
