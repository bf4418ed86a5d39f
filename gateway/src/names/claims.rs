//! The hosts and ports that listeners have claimed, which decide the listeners of an endpoint that a request may reach.
//!
//! A claimed host never leads to a listener that claimed only other hosts, and the same holds for ports. A listener
//! that claims no host, or no port, is a replica of all the others.

use std::collections::HashMap;
use std::sync::Arc;

use piko_wire::{EndpointKey, NodeId};

use super::resource::Resource;

/// The hosts and ports of one listener, or of all the listeners that an endpoint has on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClaimSet(Box<[Resource]>);

impl FromIterator<Resource> for ClaimSet {
    fn from_iter<T: IntoIterator<Item = Resource>>(resources: T) -> ClaimSet {
        let mut sorted = Vec::from_iter(resources);
        sorted.sort_unstable();
        ClaimSet(sorted.into())
    }
}

impl ClaimSet {
    /// Whether a request for this host or port may go to a listener with these claims.
    pub(crate) fn serves(&self, resource: &Resource) -> bool {
        self.contains(resource) || self.0.iter().all(|own| own.kind() != resource.kind())
    }

    fn contains(&self, resource: &Resource) -> bool {
        self.0.binary_search(resource).is_ok()
    }
}

/// What the listeners of one endpoint on another node have claimed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EndpointClaims {
    pub(crate) active: ClaimSet,
    /// Whether one of the listeners has claimed hosts or a port, but not all of those in `active`.
    pub(crate) is_mixed: bool,
}

/// The claims of one node's listeners.
pub(crate) type NodeClaims = HashMap<EndpointKey, EndpointClaims>;
/// The claims of the other nodes' listeners.
pub(crate) type RemoteClaims = HashMap<NodeId, Arc<NodeClaims>>;

/// Which of another node's listeners may serve a claimed host or port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// All of the node's listeners may serve the name.
    Full,
    /// One of the listeners has claimed the name, and others may have claimed something else.
    Partial,
    /// No listener has claimed the name, so only a listener that claims nothing may serve it.
    Unclaimed,
}

/// The claimed host or port by which a request has reached its endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClaimedName {
    pub(crate) resource: Resource,
    /// All of the endpoint's claims that match the host, the most specific first. The list is empty if `resource` is
    /// the only match.
    pub(crate) matches: Vec<Resource>,
    pub(crate) remote: Arc<RemoteClaims>,
}

impl ClaimedName {
    pub(crate) fn new(resource: Resource, remote: Arc<RemoteClaims>) -> ClaimedName {
        ClaimedName { resource, matches: Vec::new(), remote }
    }

    /// Returns which of the listeners that `endpoint` has on `node` may serve this name.
    pub(crate) fn coverage(&self, node: &NodeId, endpoint: &EndpointKey) -> Coverage {
        let Some(claims) = self.remote.get(node).and_then(|claims| claims.get(endpoint)) else {
            return Coverage::Full;
        };
        if !claims.is_mixed && claims.active.serves(&self.resource) {
            Coverage::Full
        } else if claims.active.contains(&self.resource) {
            Coverage::Partial
        } else {
            Coverage::Unclaimed
        }
    }
}
