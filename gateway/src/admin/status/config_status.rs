//! `GET /status/config`: the policies that each node has in effect, and whether the nodes agree.

use std::collections::HashSet;

use piko_wire::NodeId;
use serde::{Deserialize, Serialize};

use crate::admin::remote::peers;
use crate::admin::state::State;
use crate::tenants::CLOSED;

pub(crate) const PATH: &str = "/status/config";
/// Maximum errors listed for one node.
const MAX_ERRORS: usize = 100;

#[derive(Serialize, Deserialize)]
pub(crate) struct ConfigStatus {
    /// All nodes that responded have the same digest, and errors in the same entries.
    consistent: bool,
    nodes: Vec<NodeConfig>,
    /// Nodes that did not respond, or are too old to have this route.
    unresponsive: Vec<NodeId>,
    /// All nodes responded, and have the same two secrets: a step of a rotation is complete.
    #[serde(default)]
    secrets_consistent: bool,
}

#[derive(Serialize, Deserialize)]
struct NodeConfig {
    id: NodeId,
    /// `file`, `url` or `store`.
    source: String,
    /// `None` without a document.
    revision: Option<String>,
    digest: String,
    /// Absent without key sets, and from nodes up to 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    jwks_digest: Option<String>,
    entries: usize,
    /// Why the last poll failed.
    source_error: Option<String>,
    errors: Vec<EntryRow>,
    more_errors: usize,
    #[serde(default)]
    warnings: Vec<String>,
    /// `None` without that secret, or from release 0.5.0.
    secret_id: Option<String>,
    accepted_secret_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct EntryRow {
    entry: String,
    error: String,
    closed: bool,
}

pub(crate) fn digest(state: &State) -> String {
    format!("{:012x}", state.digest())
}

/// This node alone.
pub(crate) fn local(state: &State) -> ConfigStatus {
    let snapshot = state.snapshot.load();
    let overlay = &snapshot.overlay;
    let closed = &snapshot.guards.tenants.closed;
    let source = match &overlay.file().dynamic {
        dynamic if dynamic.store => "store",
        dynamic if dynamic.is_enabled() => "url",
        _ => "file",
    };
    let ports = state.dynamic.as_ref().map(|dynamic| dynamic.port_errors()).unwrap_or_default();
    let errors = overlay.errors.iter().map(|(key, error)| EntryRow {
        entry: key.to_string(),
        error: error.message.clone(),
        closed: error.closed,
    });
    let port_errors = ports.iter().map(|(key, error)| EntryRow {
        entry: key.to_string(),
        error: error.clone(),
        closed: false,
    });
    let errors = errors.chain(port_errors);
    let outdated = closed.iter().map(|id| EntryRow {
        entry: format!("tenants/{id}"),
        error: CLOSED.into(),
        closed: true,
    });
    let node = NodeConfig {
        id: state.table.local_id(),
        source: source.into(),
        revision: overlay.revision(),
        digest: digest(state),
        jwks_digest: super::key_sets::digest(state).map(|digest| format!("{digest:012x}")),
        secret_id: state.secret_id.clone(),
        accepted_secret_id: state.accepted_secret_id.clone(),
        entries: overlay.document.as_ref().map_or(0, |document| document.entries().count()),
        source_error: state.dynamic.as_ref().and_then(|dynamic| dynamic.error()),
        errors: errors.chain(outdated).take(MAX_ERRORS).collect(),
        more_errors: (overlay.errors.len() + ports.len() + closed.len()).saturating_sub(MAX_ERRORS),
        warnings: overlay.warnings(overlay.keys()),
    };
    ConfigStatus {
        consistent: true,
        secrets_consistent: !state.is_joining(),
        nodes: vec![node],
        unresponsive: Vec::new(),
    }
}

pub(crate) async fn collect(state: &State) -> ConfigStatus {
    let (responses, unresponsive) = peers::fetch_all::<ConfigStatus>(state, PATH, None).await;
    let mut status = ConfigStatus { unresponsive, ..local(state) };
    status.nodes.extend(responses.into_iter().flat_map(|response| response.nodes));
    status.nodes.sort_by(|a, b| a.id.cmp(&b.id));
    let states = status.nodes.iter().map(|node| {
        let errors: Vec<_> = node.errors.iter().map(|row| (&row.entry, row.closed)).collect();
        (&node.digest, errors, node.more_errors)
    });
    status.consistent = states.collect::<HashSet<_>>().len() == 1 && !state.is_joining();
    let key_sets: HashSet<_> = status.nodes.iter().filter_map(|node| node.jwks_digest.as_ref()).collect();
    status.consistent &= key_sets.len() <= 1;
    let secrets = status.nodes.iter().map(|node| (&node.secret_id, &node.accepted_secret_id));
    status.secrets_consistent &= secrets.collect::<HashSet<_>>().len() == 1 && status.unresponsive.is_empty();
    status
}
