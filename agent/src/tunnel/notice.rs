//! What a tunnel reports to the supervisor.

use std::collections::BTreeMap;
use std::time::Duration;

use piko_wire::NodeId;

use super::plan::Resumption;
use crate::public_url::Public;

/// A node, and where it makes each endpoint reachable.
pub(crate) type Granted = (NodeId, BTreeMap<String, Public>);

/// An event in the life of one tunnel.
pub(crate) enum Notice {
    /// The node asks for the tunnel to close, and stops after this time. Zero means that the node keeps running.
    Drain(Duration),
    /// The node is shutting down, and only finishes the requests that it has accepted.
    PortsClosed,
    /// The node wants this many bulk lanes.
    BulkLanes(usize),
    /// The cluster now has this many nodes.
    Cluster(usize),
    /// The tunnel has stopped responding, or has lost its connection.
    Suspended,
    /// A node has responded to an attempt to resume the tunnel, so the network works.
    Reached(Resumption),
    /// The tunnel was resumed through another node, or from a new address. See `Greeting::Resumed`.
    Moved { may_serve: bool },
    /// The tunnel responds again, with these endpoints.
    Recovered(BTreeMap<String, Public>),
}
