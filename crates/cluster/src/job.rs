//! Jobs in the backlog of work on whole tables.

use std::collections::btree_set;
use std::net::SocketAddr;
use std::vec;

use piko_wire::RouteId;

use crate::message::Change;
use crate::remote::Entry;
use crate::transition::Cause;

/// Remaining work on the table of the node at `addr`.
pub(crate) struct Job {
    pub(crate) addr: SocketAddr,
    pub(crate) cause: Cause,
    pub(crate) work: Work,
}

/// What a job does with each entry.
pub(crate) enum Work {
    /// Update the routes of the table's entries, because the node's status changed.
    Reroute { after: Option<RouteId> },
    /// Fill the table from a snapshot, as long as the member's `loading` has this ID.
    Load { id: u64, changes: vec::IntoIter<Change> },
    /// Free a former table, and remove the routes that still use it.
    Retire(btree_set::IntoIter<Entry>),
}
