//! What a tunnel reports to the supervisor.

use std::collections::BTreeMap;
use std::time::Duration;

use piko_wire::NodeId;

use super::plan::Resumption;
use crate::public_url::Public;

/// A node, and where it makes each endpoint reachable.
pub(crate) type Granted = (NodeId, BTreeMap<String, Public>);

pub(crate) enum Notice {
    /// Its node asks it to close, and stops after this time. Zero means that it keeps running.
    Drain(Duration),
    /// Its node shuts down, and now only finishes the requests that it has accepted.
    PortsClosed,
    /// Its node wants this many bulk lanes.
    BulkLanes(usize),
    /// The cluster now has this many nodes.
    Cluster(usize),
    Suspended,
    /// A node has responded to an attempt to resume it, so the network works.
    Reached(Resumption),
    /// It was resumed through another node, or from a new address. See `Greeting::Resumed`.
    Moved {
        may_serve: bool,
    },
    /// It responds again, with these endpoints.
    Recovered(BTreeMap<String, Public>),
}
