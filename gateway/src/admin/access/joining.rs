//! What an admin token gets from a node that has not joined, and so cannot tell whether the token is revoked.
//!
//! Probes, alerts and `piko doctor` must see that the node is stuck. They learn nothing of its configuration, and no name
//! or address of another node.

use http::Request;

use super::authorize::is_query;
use crate::admin::message::query::value;
use crate::admin::state::State;

/// A query that is served before the join.
#[derive(Clone, Copy)]
pub(crate) enum Diagnostic {
    /// The node's health, version and phase.
    Phase,
    /// The families of [`is_diagnostic_metric`].
    Metrics,
    /// A list of nodes, for as long as the node [`is_alone`].
    Nodes,
}

impl Diagnostic {
    pub(crate) fn of<B>(request: &Request<B>, state: &State) -> Option<Diagnostic> {
        let forward = value(request.uri().query(), "forward");
        if !is_query(request.method()) || forward.is_some_and(|id| id != state.table.local_id().as_str()) {
            return None;
        }
        match request.uri().path() {
            "/health" | "/ready" | "/status/node" => Some(Diagnostic::Phase),
            "/metrics" => Some(Diagnostic::Metrics),
            path => {
                let list = match path.rsplit_once('/') {
                    Some((list, "local")) => list,
                    _ => path,
                };
                let is_list = matches!(list, "/status/cluster/nodes" | "/status/gossip/nodes");
                (is_list && is_alone(state)).then_some(Diagnostic::Nodes)
            }
        }
    }
}

/// Whether the node knows of no other, in any status.
pub(crate) fn is_alone(state: &State) -> bool {
    state.table.table_sizes().len() == 1
}

pub(crate) fn is_diagnostic_metric(name: &str) -> bool {
    name.starts_with("piko_node_")
        || matches!(name, "piko_build_info" | "piko_cluster_nodes" | "piko_gossip_dropped_total")
}
