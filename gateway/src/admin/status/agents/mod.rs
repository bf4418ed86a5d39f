//! The inventory: `GET /status/cluster/agents`.
//!
//! Nothing is gossiped for it. Each node returns its first page after the cursor, and the first rows of their union are
//! the cluster's page.

mod query;

use std::collections::{BTreeMap, BTreeSet};

use http::StatusCode;
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};

use crate::admin::message::response::{AdminResponse, error, json};
use crate::admin::remote::peers;
use crate::admin::state::State;
use crate::events::{AgentIdentity, TunnelUsage};
use query::{AgentQuery, Key};

pub(crate) const PATH: &str = "/status/cluster/agents";
/// Endpoint names per row. An agent may have thousands.
const MAX_ENDPOINTS: usize = 8;

#[derive(Serialize, Deserialize)]
struct Page {
    agents: Vec<AgentRow>,
    /// The value of `after` for the next page. `None` on the last one.
    next: Option<String>,
    /// The nodes that did not respond, whose tunnels are missing.
    unresponsive: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
struct AgentRow {
    #[serde(flatten)]
    agent: AgentIdentity,
    /// That of its oldest tunnel.
    connected_at: String,
    /// The sums of its open tunnels.
    bytes_in: u64,
    bytes_out: u64,
    #[serde(default)]
    endpoints: Vec<String>,
    #[serde(default)]
    more_endpoints: usize,
    /// The earliest of its tunnels, in seconds since the epoch.
    token_expires_at: Option<u64>,
    tunnels: Vec<TunnelRow>,
}

#[derive(Serialize, Deserialize)]
struct TunnelRow {
    node: NodeId,
    /// As in `piko tunnels` on that node.
    id: u64,
    listeners: usize,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    suspended: bool,
    #[serde(flatten)]
    usage: TunnelUsage,
}

/// The first rows by key, of any number that are added.
struct Rows {
    rows: BTreeMap<Key, AgentRow>,
    limit: usize,
    has_more: bool,
}

/// The page of this node's agents, for other nodes and for `?forward=`.
pub(crate) fn local(query: Option<&str>, state: &State) -> AdminResponse {
    match AgentQuery::parse(query) {
        Ok(query) => json(&local_rows(&query, state).into_page(Vec::new())),
        Err(message) => error(StatusCode::BAD_REQUEST, "bad_query", &message),
    }
}

/// The page of the whole cluster.
pub(crate) async fn collect(query: Option<&str>, state: &State) -> AdminResponse {
    let parsed = match AgentQuery::parse(query) {
        Ok(parsed) => parsed,
        Err(message) => return error(StatusCode::BAD_REQUEST, "bad_query", &message),
    };
    let own = async {
        let _guard = state.query_lock.lock().await;
        local_rows(&parsed, state)
    };
    let ((pages, missing), mut rows) = tokio::join!(peers::fetch_all(state, PATH, query), own);
    for Page { agents, next, .. } in pages {
        rows.has_more |= next.is_some();
        for row in agents {
            rows.add(query::key(&row.agent), row);
        }
    }
    json(&rows.into_page(missing))
}

fn local_rows(query: &AgentQuery, state: &State) -> Rows {
    let mut rows = Rows { rows: BTreeMap::new(), limit: query.limit, has_more: false };
    let node = state.table.local_id();
    let mut by_tunnel = BTreeMap::<_, BTreeSet<String>>::new();
    for upstream in state.registry.endpoints().into_values().flatten() {
        by_tunnel.entry(upstream.tunnel).or_default().insert(upstream.route.endpoint.to_string());
    }
    for (id, tunnel, listeners) in state.tunnels.agents() {
        let names = by_tunnel.remove(&id).unwrap_or_default();
        let agent = tunnel.identity();
        let key = query::key(&agent);
        if query.after.as_ref().is_none_or(|after| key > *after) && query.matches(&agent, &names) {
            let usage = tunnel.usage();
            let connected_at = usage.connected_at.clone();
            let bytes_in = usage.bytes_in;
            let bytes_out = usage.bytes_out;
            let suspended = state.tunnels.is_suspended(&tunnel);
            let tunnels = vec![TunnelRow { node: node.clone(), id: id.into(), listeners, suspended, usage }];
            let row = AgentRow {
                agent,
                connected_at,
                bytes_in,
                bytes_out,
                more_endpoints: names.len().saturating_sub(MAX_ENDPOINTS),
                endpoints: names.into_iter().take(MAX_ENDPOINTS).collect(),
                token_expires_at: tunnel.token_expires_at(),
                tunnels,
            };
            rows.add(key, row);
        }
    }
    rows
}

impl Rows {
    fn add(&mut self, key: Key, mut row: AgentRow) {
        if let Some(known) = self.rows.remove(&key) {
            row.connected_at = row.connected_at.min(known.connected_at);
            row.bytes_in = row.bytes_in.saturating_add(known.bytes_in);
            row.bytes_out = row.bytes_out.saturating_add(known.bytes_out);
            row.token_expires_at = row.token_expires_at.into_iter().chain(known.token_expires_at).min();
            // An agent's tunnels have the same listeners, unless one is starting, draining or suspended.
            if (known.endpoints.len(), known.more_endpoints) > (row.endpoints.len(), row.more_endpoints) {
                row.endpoints = known.endpoints;
                row.more_endpoints = known.more_endpoints;
            }
            row.tunnels.splice(..0, known.tunnels);
        }
        self.rows.insert(key, row);
        if self.rows.len() > self.limit {
            self.rows.pop_last();
            self.has_more = true;
        }
    }

    fn into_page(self, unresponsive: Vec<NodeId>) -> Page {
        let next = match self.rows.last_key_value() {
            Some((key, _)) if self.has_more => Some(query::cursor(key)),
            _ => None,
        };
        Page { agents: self.rows.into_values().collect(), next, unresponsive }
    }
}
