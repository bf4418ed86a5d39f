//! What the plan knows about one tunnel.

use piko_wire::NodeId;
use tokio::time::Instant;

/// A tunnel that has not ended.
#[derive(Debug)]
pub(super) struct PlannedTunnel {
    pub(super) id: u64,
    pub(super) node: NodeId,
    pub(super) opened_at: Instant,
    pub(super) state: State,
    /// This is set while the tunnel does not respond, and is kept in case the line recovers.
    pub(super) suspension: Option<Suspension>,
    /// Whether the tunnel has been suspended at some point since the last dial began, so that the result of that dial
    /// takes its place.
    pub(super) is_replaceable: bool,
    /// Whether the tunnel's node has announced that it shuts down.
    pub(super) is_node_stopping: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The agent wants to keep the tunnel.
    Wanted,
    /// The tunnel was resumed through another node or from a new address, and is kept only until another tunnel is
    /// open.
    Moved {
        /// This is false if its node may have stopped routing to it.
        may_serve: bool,
    },
    /// The node asked at this time for the tunnel to close. The tunnel accepts streams until it closes.
    Draining(Instant),
    /// The tunnel only finishes its open streams.
    Closing,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Suspension {
    pub(super) since: Instant,
    pub(super) resumption: Resumption,
}

/// How far the attempts to resume a suspended tunnel have come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resumption {
    /// One of the ends cannot resume tunnels.
    Unsupported,
    /// No node has responded yet.
    Pending,
    /// A node has accepted the new connection, but the tunnel has not recovered yet.
    Accepted,
    /// A node has responded, but does not resume the tunnel.
    Refused,
}

impl PlannedTunnel {
    /// Whether the tunnel counts towards the wanted number of tunnels.
    pub(super) fn is_open(&self) -> bool {
        self.state == State::Wanted && self.suspension.is_none()
    }

    /// Whether the tunnel accepts new streams.
    pub(super) fn is_serving(&self) -> bool {
        self.state != State::Closing && self.suspension.is_none()
    }

    pub(super) fn is_draining(&self) -> bool {
        matches!(self.state, State::Draining(_))
    }
}
