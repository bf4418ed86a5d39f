//! Statistics of one node: requests by endpoint, errors by code, tunnels and plugins. The overview merges them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::admin::message::query::Search;
use crate::admin::state::State;
use crate::admin::state::rates::{Failures, Rate, rates};
use crate::admin::status::config_status;
use crate::admin::status::view;

/// Maximum tunnels listed, busiest first.
const MAX_TUNNELS: usize = 200;
/// Maximum endpoints named for an error code, most recent first.
const MAX_ERROR_ENDPOINTS: usize = 5;

/// One node's statistics, as sent to the node that merges them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeStats {
    /// Same as `/status/node`.
    pub(crate) node: Value,
    /// The digest of its policies. `None` from an older node.
    pub(crate) digest: Option<String>,
    pub(crate) endpoints: BTreeMap<String, Rate>,
    pub(crate) errors: BTreeMap<String, Failures>,
    pub(crate) error_endpoints: BTreeMap<String, Vec<String>>,
    /// By route. `None` from an older node.
    pub(crate) listener_guards: Option<BTreeMap<String, BTreeSet<String>>>,
    pub(crate) tunnels: Vec<Value>,
    pub(crate) plugins: Vec<Value>,
}

/// `GET /status/figures`. Tunnels that match `?find=TEXT` take priority over busier ones.
pub(crate) fn collect(state: &State, query: Option<&str>) -> NodeStats {
    let (endpoints, errors) = rates(&state.history, &state.metrics, Instant::now());
    let search = Search::of(query);
    let mut tunnels = view::tunnels(state);
    tunnels.sort_by_cached_key(|tunnel| {
        let mut texts = tunnel.endpoints.iter().chain([&tunnel.agent, &tunnel.addr]).chain(&tunnel.name);
        Reverse((texts.any(|text| search.is_in(text)), tunnel.inflight))
    });
    tunnels.truncate(MAX_TUNNELS);
    // Serialization cannot fail, because all map keys are strings.
    let json = |value: Result<Value, _>| value.unwrap_or_default();
    NodeStats {
        node: json(serde_json::to_value(view::node_status(state))),
        digest: Some(config_status::digest(state)),
        endpoints,
        errors,
        error_endpoints: state.metrics.endpoints.by_error(MAX_ERROR_ENDPOINTS),
        listener_guards: Some(state.registry.listener_guards()),
        tunnels: tunnels.iter().map(|tunnel| json(serde_json::to_value(tunnel))).collect(),
        plugins: state.plugins.status().iter().map(|plugin| json(serde_json::to_value(plugin))).collect(),
    }
}
