//! The peer request that makes the other nodes read the store at once. The request carries no entries.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::document::EntryKey;
use crate::cluster::Status;
use crate::peer::query::query;
use crate::replicated::LinkedPeers;

pub(super) const PATH: &str = "/dynamic/sync";
const TIMEOUT: Duration = Duration::from_secs(5);

/// A node's state after it has read the store.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Synced {
    pub(super) revision: u64,
    pub(super) error: Option<String>,
    /// Whether the node closes the tunnels of a deleted tenant. Release 0.4.0 does not, and omits this field.
    #[serde(default)]
    pub(super) closes_tunnels: bool,
    /// Whether the node refuses the tokens that a deleted tenant has from a shared key. Release 0.5.0 does not, and
    /// omits this field.
    #[serde(default)]
    pub(super) revokes_deleted: bool,
    #[serde(default)]
    pub(super) port_errors: BTreeMap<EntryKey, String>,
}

/// One node's response to the request.
pub(super) struct Reply {
    id: NodeId,
    is_active: bool,
    /// The node's state, or an error if it did not respond.
    result: Result<Synced, String>,
}

/// The result of a write on one node.
#[derive(Serialize)]
pub(crate) struct NodeResult {
    id: NodeId,
    applied: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

impl Synced {
    /// Returns a warning if the node's version lets a deleted tenant keep some access.
    fn version_warning(&self) -> Option<&'static str> {
        if self.revokes_deleted {
            None
        } else if self.closes_tunnels {
            Some("its version accepts the earlier tokens of a deleted tenant; upgrade it")
        } else {
            Some("its version keeps the tunnels of a deleted tenant or key open; upgrade it")
        }
    }
}

impl NodeResult {
    pub(super) fn new(id: NodeId, error: Option<String>) -> NodeResult {
        NodeResult { id, applied: error.is_none(), error, warning: None }
    }
}

impl Reply {
    /// Returns whether this node has applied the write of `revision`, which names the entries `keys`. If the write
    /// changes a tenant, the result also warns about a node that is too old to enforce that.
    pub(super) fn confirm(self, revision: u64, keys: &[EntryKey], changes_tenant: bool) -> NodeResult {
        let warning = match &self.result {
            Ok(synced) if changes_tenant && synced.error.is_none() => synced.version_warning(),
            _ => None,
        };
        let error = match self.result {
            Ok(synced) if synced.revision >= revision => {
                synced.error.or(first_error(&synced.port_errors, keys))
            }
            Ok(synced) => synced.error.or_else(|| Some("it reads another store or prefix".into())),
            Err(error) => Some(error),
        };
        NodeResult { warning, ..NodeResult::new(self.id, error) }
    }
}

pub(super) fn first_error(errors: &BTreeMap<EntryKey, String>, keys: &[EntryKey]) -> Option<String> {
    keys.iter().find_map(|key| errors.get(key)).cloned()
}

/// Requests that every other node read its source, and waits for their replies.
pub(super) async fn sync_all(peers: &LinkedPeers) -> Vec<Reply> {
    let others = peers.table.other_members();
    join_all(others.into_iter().map(|node| async move {
        let id = node.identity.id.clone();
        let is_active = node.status == Status::Active;
        let result = if is_active { sync(peers, &id).await } else { Err("the node is unreachable".into()) };
        Reply { id, is_active, result }
    }))
    .await
}

async fn sync(peers: &LinkedPeers, node: &NodeId) -> Result<Synced, String> {
    let response = timeout(TIMEOUT, query(&peers.links, node, &Method::POST, PATH)).await;
    let response =
        response.map_err(|_| format!("no response within {TIMEOUT:?}"))?.map_err(|e| e.to_string())?;
    match response.status {
        StatusCode::NOT_FOUND => {
            Ok(Synced { error: Some("it has no dynamic.store".into()), ..Synced::default() })
        }
        status => serde_json::from_slice(&response.body).map_err(|_| format!("it responded with {status}")),
    }
}

/// Checks that no other node has a later document than this starting node, whose document is at `revision`. If that
/// document is empty, every active node must confirm that its own is empty too.
pub(super) fn check_not_ahead(replies: &[Reply], revision: u64) -> Result<(), String> {
    for Reply { id, is_active, result } in replies {
        match result {
            Ok(synced) if synced.revision > revision => {
                return Err(format!("node {id} has a later document than the store"));
            }
            Err(error) if revision == 0 && *is_active => {
                return Err(format!("the store is empty, and node {id} may have entries: {error}"));
            }
            _ => {}
        }
    }
    Ok(())
}
