//! The state machine that decides which tunnels an agent keeps. It does no I/O: events and time go in, actions come
//! out.
//!
//! ```text
//!            ┌─ below target ─► Dial ─► reached a new node ─► open
//!  next(now)─┤                          reached a known node ─► dropped: retry a few times, then pause
//!            ├─ one is draining and another is open ─► Close
//!            ├─ one was suspended and is replaced ─► Retire
//!            └─ otherwise ─► Wait
//! ```
//! Start with [`Plan::next`]. `events.rs` has the inputs, which change the state of each tunnel (`tunnel.rs`) and the
//! record of recent failures (`search.rs`). `schedule.rs` derives the time of the next dial from those.
//!
//! Make before break: a draining tunnel is closed once another is open. The last one stays until its node closes it,
//! unless `connect.max_connections` leaves no room for another.

mod events;
mod schedule;
mod search;
#[cfg(test)]
mod tests;
mod tunnel;

use std::time::Duration;

use piko_wire::NodeId;
use tokio::time::Instant;

use search::{Cause, Flapping, RESTART_PERIOD, Search};
pub(crate) use search::{MAX_ATTEMPTS, RECONNECT_BACKOFF, RESUME_HEAD_START};
pub(crate) use tunnel::Resumption;
use tunnel::{PlannedTunnel, State};

/// The time for which a node that drained a tunnel is used only as a last resort.
const AVOID_PERIOD: Duration = Duration::from_secs(30);
/// The number of attempts to find another node before an avoided one is accepted. A node that is shutting down still
/// refuses, but one that drained only this tunnel accepts the next.
const AVOID_ATTEMPTS: u32 = 3;
/// The time that a draining tunnel waits for its replacement while another tunnel is open.
const REPLACED_WITHIN: Duration = Duration::from_secs(1);
/// With this many replaced tunnels still open, one that recovers is kept instead, even if it is relayed.
const MANY_REPLACED: usize = 8;
/// Beyond this many replaced tunnels, the oldest is closed with its sessions.
const MAX_REPLACED: usize = 16;

/// The tunnels of one agent.
#[derive(Debug)]
pub(crate) struct Plan {
    wanted: usize,
    tunnels: Vec<PlannedTunnel>,
    next_id: u64,
    /// The nodes that drained a tunnel, and when their avoidance ends.
    avoided: Vec<(NodeId, Instant)>,
    /// The number of nodes that a node last reported.
    cluster_size: Option<usize>,
    /// The largest number of tunnels that were open at once.
    max_open: usize,
    is_dialing: bool,
    search: Search,
    flapping: Flapping,
    /// When a node that had announced its shutdown last closed a tunnel.
    node_stopped_at: Option<Instant>,
    /// Since when only a connection limit has kept the agent from serving.
    limited_since: Option<Instant>,
    /// Whether the lack of tunnels has been logged. This is cleared once all are open again.
    has_reported: bool,
}

/// The next action for the supervisor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Dial a node, then report the result with [`Plan::opened`] or [`Plan::dial_failed`].
    Dial,
    /// Close this tunnel gracefully.
    Close(u64),
    /// Unregister this tunnel's listeners, and close it after its last stream.
    Retire(u64),
    /// Close this replaced tunnel and its lanes at once.
    Abort(u64),
    /// Log that there are too few nodes for the wanted number of tunnels.
    ReportDegraded,
    /// Wait until this time, or with `None` until the next event.
    Wait(Option<Instant>),
}

impl Plan {
    pub(crate) fn new(wanted: usize, now: Instant) -> Plan {
        Plan {
            wanted,
            tunnels: Vec::new(),
            next_id: 0,
            avoided: Vec::new(),
            cluster_size: None,
            max_open: 0,
            is_dialing: false,
            search: Search::new(Cause::TunnelChanged, now),
            flapping: Flapping::new(),
            node_stopped_at: None,
            limited_since: None,
            has_reported: false,
        }
    }

    /// Returns the next action. Call repeatedly until it returns `Wait`.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        if self.closing().count() > MAX_REPLACED
            && let Some(oldest) = self.closing().min()
        {
            self.tunnels.retain(|tunnel| tunnel.id != oldest);
            return Next::Abort(oldest);
        }
        if let Some(at) = self.tunnels.iter().position(|tunnel| self.is_replaced(tunnel)) {
            self.tunnels[at].state = State::Closing;
            return Next::Retire(self.tunnels[at].id);
        }
        if let Some(at) =
            self.tunnels.iter().position(|tunnel| self.leaves_at(tunnel).is_some_and(|due| now >= due))
        {
            return self.close(at, now);
        }

        let has_settled = self.search.has_failed() || self.search.lacks_permit();
        if has_settled && (1..self.wanted).contains(&self.open()) && !self.has_reported {
            self.has_reported = true;
            return Next::ReportDegraded;
        }

        let dial = self.next_dial();
        if dial.is_some_and(|at| now >= at) {
            self.is_dialing = true;
            for tunnel in &mut self.tunnels {
                tunnel.is_replaceable = tunnel.suspension.is_some();
            }
            return Next::Dial;
        }
        Next::Wait(self.tunnels.iter().filter_map(|tunnel| self.leaves_at(tunnel)).chain(dial).min())
    }

    /// Returns the number of tunnels that are not suspended, draining or closing.
    pub(crate) fn open(&self) -> usize {
        self.tunnels.iter().filter(|tunnel| tunnel.is_open()).count()
    }

    /// Whether any tunnel accepts new streams.
    pub(crate) fn is_serving(&self) -> bool {
        self.tunnels.iter().any(PlannedTunnel::is_serving)
    }

    /// Returns the nodes that a new tunnel must not go to.
    pub(crate) fn nodes(&self, now: Instant) -> Vec<NodeId> {
        let is_excluded = |tunnel: &&PlannedTunnel| match tunnel.state {
            State::Wanted => !tunnel.is_replaceable,
            State::Draining(_) => !self.has_no_other_node(),
            State::Moved { .. } | State::Closing => false,
        };
        let mut nodes =
            Vec::from_iter(self.tunnels.iter().filter(is_excluded).map(|tunnel| tunnel.node.clone()));
        if self.open() > 0 && self.attempts() < AVOID_ATTEMPTS {
            let avoided = self.avoided.iter().filter(|(_, until)| now < *until);
            nodes.extend(avoided.map(|(node, _)| node.clone()));
        }
        nodes
    }

    /// Whether the next dial parks the connections that reach these nodes. One attempt of each round does.
    pub(crate) fn parks(&self, known: &[NodeId]) -> bool {
        self.attempts() == 1 && !known.is_empty() && self.has_other_node(known.len())
    }

    /// Whether the cluster has more than this many nodes.
    pub(crate) fn has_other_node(&self, known: usize) -> bool {
        self.cluster_size.is_some_and(|nodes| nodes > known)
    }

    /// Whether the node has reported that it has no peers, so that one tunnel is all there can be.
    pub(crate) fn is_cluster_of_one(&self) -> bool {
        self.cluster_size == Some(1)
    }

    /// Whether the agent serves only through draining tunnels, for lack of another.
    pub(crate) fn depends_on_draining(&self) -> bool {
        self.open() == 0 && self.tunnels.iter().any(|tunnel| tunnel.is_draining() && tunnel.is_serving())
    }

    /// Whether the agent serves only through nodes that shut down.
    pub(crate) fn depends_on_stopping(&self) -> bool {
        self.is_serving() && self.tunnels.iter().all(|tunnel| tunnel.is_node_stopping || !tunnel.is_serving())
    }

    /// Whether the agent has no open tunnel because a node has just stopped as announced.
    pub(crate) fn expects_restart(&self, now: Instant) -> bool {
        self.open() == 0 && self.node_stopped_at.is_some_and(|at| now < at + RESTART_PERIOD)
    }

    /// Whether the search for a tunnel has failed, so that a draining node may be dialed again.
    pub(crate) fn has_no_other_node(&self) -> bool {
        self.open() == 0 && self.search.has_failed()
    }

    /// Returns the IDs of the tunnels that only finish their streams.
    fn closing(&self) -> impl Iterator<Item = u64> {
        self.tunnels.iter().filter(|tunnel| tunnel.state == State::Closing).map(|tunnel| tunnel.id)
    }

    fn has_many_replaced(&self) -> bool {
        self.closing().count() >= MANY_REPLACED
    }

    /// Whether other tunnels have taken the place of one that has moved or was suspended.
    fn is_replaced(&self, old: &PlannedTunnel) -> bool {
        let mut others = self.tunnels.iter().filter(|new| new.id != old.id && new.is_open());
        match old.state {
            State::Moved { .. } if old.suspension.is_none() => self.open() > 0,
            State::Wanted | State::Moved { .. } if old.is_replaceable => {
                others.clone().count() >= self.wanted || others.any(|new| new.node == old.node)
            }
            _ => false,
        }
    }

    /// Returns when a draining tunnel closes, or `None` while the agent needs it.
    fn leaves_at(&self, tunnel: &PlannedTunnel) -> Option<Instant> {
        let State::Draining(since) = tunnel.state else { return None };
        let is_gone = tunnel.is_node_stopping && tunnel.suspension.is_some();
        let blocks_replacement = self.open() == 0 && self.search.lacks_permit();
        if self.open() >= self.wanted || is_gone || blocks_replacement {
            Some(since)
        } else if self.open() > 0 {
            Some(since + REPLACED_WITHIN)
        } else {
            None
        }
    }

    /// Closes the draining tunnel at index `at`, and avoids its node for a while.
    fn close(&mut self, at: usize, now: Instant) -> Next {
        let tunnel = &mut self.tunnels[at];
        tunnel.state = State::Closing;
        let id = tunnel.id;
        // Without pruning, the list would grow with every node that ever drained.
        self.avoided.retain(|(_, until)| now < *until);
        self.avoided.push((tunnel.node.clone(), now + AVOID_PERIOD));
        self.restart_search(now);
        Next::Close(id)
    }
}
