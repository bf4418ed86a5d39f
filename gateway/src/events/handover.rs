//! Moves undelivered webhook events to another node at shutdown, so that a rolling restart loses none.
//!
//! The receiving node signs what it is given, so this needs links that a cluster secret authenticates.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use piko_wire::NodeId;
use tokio::time::timeout;
use tracing::info;
use url::form_urlencoded;

use super::publisher::Events;
use super::webhooks::{Undelivered, Webhooks};
use crate::cluster::Table;
use crate::peer::query;
use crate::route::Links;

const PATH: &str = "/events/undelivered";
const TIMEOUT: Duration = Duration::from_secs(3);
/// The size in bytes at which a query is full. A URI holds 64 KiB.
const BATCH_BYTES: usize = 32 << 10;

/// Both sides of the handover.
#[derive(Clone)]
pub(crate) struct Handover {
    pub(crate) events: Events,
    pub(crate) table: Arc<Table>,
    pub(crate) links: Arc<Links>,
    pub(crate) links_authenticated: bool,
}

/// Flushed events, which return to their webhooks unless a node accepts them. A handover may be canceled at the
/// shutdown's deadline.
struct KeepOnDrop<'a> {
    webhooks: &'a Webhooks,
    all: Vec<Undelivered>,
}

impl Drop for KeepOnDrop<'_> {
    fn drop(&mut self) {
        self.webhooks.keep(std::mem::take(&mut self.all));
    }
}

impl Handover {
    /// Flushes the webhooks and hands over what remains. Call it before the node leaves the cluster.
    pub(crate) async fn run(&self) {
        let mut nodes = self.table.active_remotes();
        if !self.links_authenticated || nodes.is_empty() {
            return;
        }
        // The oldest node publishes the next endpoint events, and so delivers all of them in order.
        nodes.sort_by_key(|node| (node.epoch, node.id.clone()));
        let webhooks = self.events.webhooks();
        let mut flushed = KeepOnDrop { webhooks, all: webhooks.flush().await };
        let send_all = async {
            for node in &nodes {
                for undelivered in &mut flushed.all {
                    self.send(&node.id, undelivered).await;
                }
            }
        };
        let _ = timeout(TIMEOUT, send_all).await;
    }

    /// Removes the events that `node` accepts.
    async fn send(&self, node: &NodeId, undelivered: &mut Undelivered) {
        while !undelivered.records.is_empty() {
            let (target, events) = encode(undelivered);
            let response = query::query(&self.links, node, &Method::POST, &target).await;
            if !response.is_ok_and(|response| response.status.is_success()) {
                return;
            }
            undelivered.records.drain(..events);
            info!(node.id = %node, events, "handed undelivered webhook events to another node");
        }
    }

    /// Responds to a node that shuts down. Returns `None` for any other query.
    pub(crate) fn handle_peer_request(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
    ) -> Option<Response<Full<Bytes>>> {
        if method != Method::POST || path != PATH {
            return None;
        }
        let mut response = Response::default();
        *response.status_mut() = match query.and_then(decode) {
            _ if !self.links_authenticated => StatusCode::FORBIDDEN,
            None => StatusCode::BAD_REQUEST,
            Some(undelivered) if self.events.webhooks().adopt(&undelivered) => StatusCode::NO_CONTENT,
            Some(_) => StatusCode::NOT_FOUND,
        };
        Some(response)
    }
}

/// The query for the first events, and their number.
fn encode(undelivered: &Undelivered) -> (String, usize) {
    let mut target = format!("{PATH}?{}", undelivered.webhook);
    let mut events = 0;
    for record in &undelivered.records {
        if target.len() >= BATCH_BYTES {
            break;
        }
        target.push('&');
        target.extend(form_urlencoded::byte_serialize(&serde_json::to_vec(record).unwrap_or_default()));
        events += 1;
    }
    (target, events)
}

fn decode(query: &str) -> Option<Undelivered> {
    let mut items = form_urlencoded::parse(query.as_bytes()).map(|(item, _)| item);
    let webhook = items.next()?.into_owned();
    let records = items.map(|json| serde_json::from_str(&json).ok()).collect::<Option<_>>()?;
    Some(Undelivered { webhook, records })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::events::{Event, Record};

    #[test]
    fn a_long_queue_is_sent_in_order_in_queries_that_fit_a_uri() {
        let node = "node-1".parse().unwrap();
        let record = |i| {
            let event = Event::CertificateIssued { name: format!("a&b=c {i}+%"), expires_at: i };
            Arc::new(Record::of_event(event, &node))
        };
        let records: Vec<_> = (0..1000).map(record).collect();
        let mut rest = Undelivered { webhook: "abc".into(), records: records.clone() };
        let mut received = Vec::new();
        while !rest.records.is_empty() {
            let (target, events) = encode(&rest);
            let batch = decode(target.parse::<http::Uri>().unwrap().query().unwrap()).unwrap();
            assert_eq!((batch.webhook.as_str(), batch.records.len()), ("abc", events));
            received.extend(batch.records);
            rest.records.drain(..events);
        }
        assert_eq!(serde_json::to_value(received).unwrap(), serde_json::to_value(records).unwrap());
    }
}
