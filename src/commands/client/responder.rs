//! The node that has responded to an admin request. Behind a load balancer, it may be another one each time.

use std::io::Write as _;

use http::HeaderMap;
use piko_wire::NodeId;

/// Advice for a list of one node's agents or endpoints.
pub(crate) const SEE_CLUSTER: &str = "for the whole cluster, run `piko status endpoints` or `piko agents`";
/// Advice for a list that has no counterpart for the whole cluster.
pub(crate) const SEE_OTHER_NODE: &str = "for another node, add --node ID";

/// The node's ID. Nodes up to 0.6.0 send none.
pub(crate) struct Responder(Option<NodeId>);

impl Responder {
    pub(super) fn of(headers: &HeaderMap) -> Responder {
        let id = headers.get("x-piko-node-id").and_then(|id| id.to_str().ok());
        Responder(id.and_then(|id| id.parse().ok()))
    }

    /// Names the node on standard error, because scripts parse the standard output.
    pub(crate) fn print_note(&self, advice: &str) {
        let node = match &self.0 {
            Some(id) => format!("node {id}"),
            None => "the node that responded".to_owned(),
        };
        let _ = writeln!(std::io::stderr(), "note: this shows only {node}; {advice}");
    }
}
