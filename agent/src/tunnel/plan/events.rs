//! What the supervisor reports to the plan: the results of dials, and the states that the tunnels publish.

use std::time::Duration;

use piko_wire::NodeId;
use tokio::time::Instant;

use super::Plan;
use super::search::{Cause, Failure, Flapping, RESUME_HEAD_START, Search};
use super::tunnel::{PlannedTunnel, Resumption, State, Suspension};

/// A tunnel that ends sooner has flapped.
const MIN_STABLE_LIFETIME: Duration = Duration::from_secs(5);
/// How long a connection limit may keep the agent from serving before an old connection gives way.
const EVICT_AFTER: Duration = Duration::from_secs(2);

impl Plan {
    /// Records a successful dial and returns the tunnel's ID. Returns `None` if the node is excluded, in which case the
    /// caller must drop the tunnel.
    pub(crate) fn opened(&mut self, node: &NodeId, now: Instant) -> Option<u64> {
        if self.nodes(now).contains(node) {
            self.dial_failed(now);
            return None;
        }
        self.is_dialing = false;
        self.limited_since = None;
        self.node_stopped_at = None;
        self.next_id += 1;
        self.tunnels.push(PlannedTunnel {
            id: self.next_id,
            node: node.clone(),
            opened_at: now,
            state: State::Wanted,
            suspension: None,
            is_replaceable: false,
            is_node_stopping: false,
        });
        self.max_open = self.max_open.max(self.open());
        if self.open() >= self.wanted {
            self.has_reported = false;
        }
        self.restart_search(now);
        Some(self.next_id)
    }

    /// Records a dial that failed or reached a known node. Returns the number of consecutive failures and the delay
    /// until the next attempt.
    pub(crate) fn dial_failed(&mut self, now: Instant) -> (u32, Duration) {
        let attempts = self.attempts() + 1;
        self.is_dialing = false;
        self.search.record(Failure::NoNewNode, now);
        (attempts, self.next_dial().map_or(Duration::ZERO, |at| at - now))
    }

    /// Records a dial that got no permit. Returns whether an old connection must give way, which it does not in an
    /// outage. `is_connected` is whether some tunnel or lane works.
    pub(crate) fn at_limit(&mut self, is_connected: bool, now: Instant) -> bool {
        self.is_dialing = false;
        self.search.record(Failure::NoPermit, now);
        let kept = self.tunnels.iter().filter(|tunnel| tunnel.state != State::Closing);
        let mut resumptions = kept.filter_map(|tunnel| Some(tunnel.suspension?.resumption));
        let may_recover = resumptions.clone().next().is_some();
        let is_reached =
            resumptions.any(|resumption| matches!(resumption, Resumption::Accepted | Resumption::Refused));
        self.limited(is_connected || is_reached || !may_recover, now)
    }

    /// Records whether a failed dial could have succeeded with one connection less. Returns whether one must give way.
    pub(crate) fn limited(&mut self, is_limited: bool, now: Instant) -> bool {
        let gets_requests =
            |tunnel: &PlannedTunnel| tunnel.is_serving() && tunnel.state != State::Moved { may_serve: false };
        if !is_limited || self.tunnels.iter().any(gets_requests) {
            self.limited_since = None;
            return false;
        }
        let since = *self.limited_since.get_or_insert(now);
        let is_due = now >= since + EVICT_AFTER;
        if is_due {
            self.limited_since = Some(now);
        }
        is_due
    }

    /// Records the size of the cluster, and searches again if a node has joined.
    pub(crate) fn set_cluster_size(&mut self, nodes: usize, now: Instant) {
        let has_grown = self.cluster_size.is_some_and(|before| nodes > before);
        self.cluster_size = Some(nodes);
        if has_grown && self.search.has_failed() {
            self.search = Search::new(Cause::NodeJoined, now);
        }
    }

    /// Records that a node asked for a tunnel to close. It shuts down within `grace`, unless that is zero.
    pub(crate) fn drain(&mut self, id: u64, grace: Duration, now: Instant) {
        let Some(tunnel) = self.tunnel(id) else { return };
        tunnel.state = State::Draining(now);
        tunnel.is_node_stopping = !grace.is_zero();
        self.restart_search(now);
    }

    /// Records that a tunnel has stopped responding. Returns false if it is on its way out anyway.
    pub(crate) fn suspended(&mut self, id: u64, resumption: Resumption, now: Instant) -> bool {
        let Some(tunnel) = self.tunnel(id) else { return false };
        tunnel.suspension = Some(Suspension { since: now, resumption });
        tunnel.is_replaceable = true;
        let stable_at = tunnel.opened_at + RESUME_HEAD_START;
        if tunnel.is_node_stopping {
            self.node_stopped(now);
            return false;
        }
        if resumption != Resumption::Unsupported {
            self.flapping.record(stable_at, now);
        }
        self.restart_search(now);
        true
    }

    /// Records that a suspended tunnel responds again. Returns false if it is on its way out anyway.
    pub(crate) fn recovered(&mut self, id: u64, now: Instant) -> bool {
        let Some(tunnel) = self.tunnel(id) else { return false };
        tunnel.suspension = None;
        self.limited_since = None;
        self.restart_search(now);
        true
    }

    /// Records a node's response to an attempt to resume a tunnel. After a refusal, its replacement is dialed at once.
    pub(crate) fn reached(&mut self, id: u64, resumption: Resumption, now: Instant) {
        let Some(suspension) = self.tunnel(id).and_then(|tunnel| tunnel.suspension.as_mut()) else { return };
        suspension.resumption = resumption;
        if resumption == Resumption::Refused {
            self.restart_search(now);
        }
    }

    /// Records that a resumed tunnel is relayed or has a new address.
    pub(crate) fn moved(&mut self, id: u64, may_serve: bool, now: Instant) {
        if may_serve && self.has_many_replaced() {
            return;
        }
        let Some(tunnel) = self.tunnel(id) else { return };
        if !tunnel.is_draining() {
            tunnel.state = State::Moved { may_serve };
        }
        self.restart_search(now);
    }

    /// Records that a tunnel ended. Returns true if that was unexpected and no other tunnel is open.
    pub(crate) fn ended(&mut self, id: u64, now: Instant) -> bool {
        let Some(at) = self.tunnels.iter().position(|tunnel| tunnel.id == id) else { return false };
        let ended = self.tunnels.swap_remove(at);
        if ended.is_node_stopping {
            self.node_stopped(now);
        } else if ended.is_serving() {
            self.flapping.record(ended.opened_at + MIN_STABLE_LIFETIME, now);
        }
        if ended.state != State::Closing {
            self.restart_search(now);
        }
        ended.is_serving() && self.open() == 0
    }

    /// Records that the network has changed, and that the caller has abandoned any dial.
    pub(crate) fn network_changed(&mut self, now: Instant) {
        self.is_dialing = false;
        self.flapping = Flapping::new();
        self.restart_search(now);
    }

    /// Returns the tunnel with this ID, unless it is closing.
    fn tunnel(&mut self, id: u64) -> Option<&mut PlannedTunnel> {
        self.tunnels.iter_mut().find(|tunnel| tunnel.id == id && tunnel.state != State::Closing)
    }

    /// Records an announced stop. That is no flap, however young the tunnel was.
    fn node_stopped(&mut self, now: Instant) {
        self.node_stopped_at = Some(now);
        self.flapping = Flapping::new();
        self.restart_search(now);
    }

    pub(super) fn restart_search(&mut self, now: Instant) {
        self.search = Search::new(Cause::TunnelChanged, now);
    }
}
