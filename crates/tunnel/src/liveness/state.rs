//! The states of a tunnel, lane or peer link. [`super::lifecycle`] has the transitions.

use tokio::time::Instant;

/// Whether the connection works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Link {
    /// The peer responds.
    Healthy,
    /// A request waits, and a PING is late. New requests prefer another upstream.
    Suspect,
    /// A PING has timed out.
    Suspended {
        /// When the PING timed out.
        since: Instant,
    },
    /// The connection has ended.
    Disconnected {
        /// When the session ends unless it is resumed.
        until: Instant,
    },
    /// Data arrives again, or there is a new connection, but no PING has crossed the backlog yet.
    Unproven {
        /// When the silence ended.
        since: Instant,
    },
    /// The session has ended.
    Closed(CloseReason),
}

impl Link {
    /// Returns whether open streams are kept, while new ones go elsewhere.
    pub fn is_suspended(self) -> bool {
        self.is_down() || matches!(self, Link::Unproven { .. })
    }

    /// Returns whether the session needs a new connection, unless a silent one recovers first.
    pub fn is_down(self) -> bool {
        matches!(self, Link::Suspended { .. } | Link::Disconnected { .. })
    }

    /// Returns whether the link is neither suspended nor closed.
    pub fn is_up(self) -> bool {
        matches!(self, Link::Healthy | Link::Suspect)
    }

    /// Returns whether the session has ended.
    pub fn is_closed(self) -> bool {
        matches!(self, Link::Closed(_))
    }
}

/// What the connection is used for. It only advances, and may skip roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Role {
    /// The first listeners are being registered.
    Registering,
    /// The connection gets new streams.
    Serving,
    /// This end wants another tunnel to take over. This one still gets new streams.
    Leaving,
    /// The connection gets no new streams, and renews its token for the open ones.
    Retired,
    /// The control stream has ended. The connection closes after its last stream.
    Finishing,
}

impl Role {
    pub(super) fn next(self) -> Role {
        match self {
            Role::Registering => Role::Serving,
            Role::Serving => Role::Leaving,
            Role::Leaving => Role::Retired,
            Role::Retired | Role::Finishing => Role::Finishing,
        }
    }
}

/// Why a session has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CloseReason {
    /// The session's own error has the cause.
    #[error("tunnel ended")]
    Ended,
    #[error("its streams have finished")]
    Finished,
    #[error("no response within the session timeout")]
    Timeout,
    #[error("connection lost, and not resumed")]
    NotResumed,
    #[error(
        "no progress after several resumptions: the path blocks some of the data; check firewalls and the MTU"
    )]
    NoProgress,
    #[error("no node resumes the tunnel")]
    Gone,
    #[error("the agent has restarted")]
    Restarted,
    #[error("the agent has replaced the tunnel")]
    Replaced,
    #[error("the agent has too many replaced tunnels")]
    TooManyReplaced,
    #[error("a new tunnel needs the connection: a connection limit is reached")]
    ConnectionLimit,
    #[error("suspended tunnels exceed their memory budget")]
    MemoryBudget,
    #[error("suspended on a draining node")]
    Draining,
    #[error("suspended, with no stream left to finish")]
    Unused,
    #[error("kicked while suspended")]
    Kicked,
    #[error("the node does not accept the listeners")]
    Refused,
    #[error("node stopped")]
    NodeStopped,
}
