//! Changes in whether an endpoint has an upstream anywhere in the cluster.

use piko_wire::EndpointKey;

/// An endpoint's first upstream appeared, or its last one disappeared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The endpoint, over all protocols.
    pub endpoint: EndpointKey,
    /// Whether it has an upstream now.
    pub online: bool,
    /// The epoch of the node whose table or status changed.
    pub epoch: u64,
    /// Identifies the change within that epoch. Nodes that received the same messages agree on it.
    pub version: u64,
}

/// The cause of a series of route changes.
#[derive(Clone, Copy)]
pub(crate) struct Cause {
    pub(crate) epoch: u64,
    /// The version of the first change.
    pub(crate) version: u64,
    /// Added to the version for each further change: 1 in a delta, and 0 if all happen at once.
    pub(crate) step: u64,
    /// Whether this is the first table of a node that was running before this one, whose endpoints are not new.
    pub(crate) is_baseline: bool,
}
