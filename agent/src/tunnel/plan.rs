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
//! Make before break: a draining tunnel is closed once another is open, or once several attempts have found no other
//! node and the draining node has refused too.

use std::time::Duration;

use piko_units::Backoff;
use piko_wire::NodeId;
use tokio::time::Instant;

/// Delays between attempts to reach a node.
pub(crate) const RECONNECT_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(15));
/// Consecutive attempts that reach no new node before the agent settles for the tunnels it has. About three seconds.
pub(crate) const MAX_ATTEMPTS: u32 = 5;
/// Time before an agent with too few tunnels first looks for another node again.
const DEGRADED_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Later searches. Each costs about 15 kB, and the agent's URL may never lead to another node.
const SEARCH_BACKOFF: Backoff = Backoff::new(DEGRADED_RETRY_INTERVAL, Duration::from_secs(6 * 3600));
/// Minimum time between searches while no other node is known. One outside the cluster may share the URL.
const BLIND_SEARCH_INTERVAL: Duration = Duration::from_secs(3600);
/// Agents spread their search for a node that has joined over this time.
const JOIN_JITTER: Duration = Duration::from_secs(5);
/// Time for which a node that drained a tunnel is used only as a last resort.
const AVOID_PERIOD: Duration = Duration::from_secs(30);
/// Attempts to find another node before an avoided one is accepted. A node that is shutting down still refuses, but one
/// that drained only this tunnel accepts the next.
const AVOID_ATTEMPTS: u32 = 3;
/// Time a draining tunnel waits for its replacement while another tunnel is open.
const REPLACED_WITHIN: Duration = Duration::from_secs(1);
/// A tunnel that closes sooner triggers a backoff: the cause, such as an expiring token or a load balancer that closes
/// every connection, is likely to hit the next one too.
const MIN_STABLE_LIFETIME: Duration = Duration::from_secs(5);

/// How long the only node's tunnel has to be resumed before a replacement is dialed too.
pub(super) const RESUME_HEAD_START: Duration = Duration::from_secs(1);

/// An agent that keeps sessions notices an outage sooner, so its backoff would be longer when the outage ends. For this
/// long after a suspension, delays are therefore capped.
const AFTER_SUSPENSION: Duration = Duration::from_secs(30);
const MAX_DELAY_AFTER_SUSPENSION: Duration = Duration::from_secs(2);
/// With this many replaced tunnels still open, one that recovers is kept instead, even if it is relayed.
const MANY_REPLACED: usize = 8;
/// The head start of a resumption then.
const LONG_HEAD_START: Duration = Duration::from_secs(3);
/// Beyond this many, the oldest is closed with its sessions.
const MAX_REPLACED: usize = 16;
/// How long a connection limit may keep the agent from serving before an old connection gives way.
const EVICT_AFTER: Duration = Duration::from_secs(2);
/// The longest delay between attempts meanwhile.
const LIMITED_RETRY: Duration = Duration::from_millis(500);

/// The tunnels of one agent.
#[derive(Debug)]
pub(crate) struct Plan {
    wanted: usize,
    tunnels: Vec<OpenTunnel>,
    /// Nodes that drained a tunnel, and when their avoidance ends.
    avoided: Vec<(NodeId, Instant)>,
    dialing: bool,
    dial_at: Instant,
    backoff: Backoff,
    /// Backoff after short-lived tunnels.
    flap_backoff: Backoff,
    search_backoff: Backoff,
    /// The number of nodes that a node last reported.
    cluster_size: Option<usize>,
    /// The most tunnels that were open at once.
    max_open: usize,
    /// Failed attempts since the last success or the last long pause.
    attempts: u32,
    /// The agent has settled for fewer tunnels than wanted.
    degraded: bool,
    /// The degraded state has been logged. Cleared once all tunnels are open again.
    reported: bool,
    /// Since when only a connection limit has kept the agent from serving.
    limited_since: Option<Instant>,
    /// No dial starts before this while a tunnel is suspended. See [`MANY_REPLACED`].
    head_start: Instant,
    suspended_at: Option<Instant>,
    next_id: u64,
}

/// A tunnel that has not ended.
#[derive(Debug)]
struct OpenTunnel {
    id: u64,
    node: NodeId,
    since: Instant,
    state: State,
    /// It has been suspended since the last dial began, so the result of that dial takes its place.
    is_replaceable: bool,
    has_moved: bool,
    /// False if its node may have stopped routing to it when it moved.
    may_serve: bool,
    /// A node has responded to an attempt to resume it, and it has not recovered since.
    is_reached: bool,
}

impl OpenTunnel {
    fn is_serving(&self) -> bool {
        matches!(self.state, State::Open | State::Moved | State::Draining(_))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Accepting streams.
    Open,
    /// Not responding, and kept in case the line recovers.
    Suspended,
    /// Resumed through another node or from a new address. Accepting streams only until another tunnel is open.
    Moved,
    /// Still accepting streams, but the node asked at this time for the tunnel to close.
    Draining(Instant),
    /// Finishing its open streams.
    Closing,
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
            avoided: Vec::new(),
            dialing: false,
            dial_at: now,
            backoff: RECONNECT_BACKOFF,
            flap_backoff: RECONNECT_BACKOFF,
            search_backoff: SEARCH_BACKOFF,
            cluster_size: None,
            max_open: 0,
            attempts: 0,
            degraded: false,
            reported: false,
            limited_since: None,
            head_start: now,
            suspended_at: None,
            next_id: 0,
        }
    }

    /// The number of tunnels that are not suspended, draining or closing.
    pub(crate) fn open(&self) -> usize {
        self.tunnels.iter().filter(|tunnel| tunnel.state == State::Open).count()
    }

    /// Whether any tunnel accepts new streams.
    pub(crate) fn is_serving(&self) -> bool {
        self.tunnels.iter().any(OpenTunnel::is_serving)
    }

    /// The nodes that a new tunnel must not go to.
    pub(crate) fn nodes(&self, now: Instant) -> Vec<NodeId> {
        let unwanted = |tunnel: &&OpenTunnel| match tunnel.state {
            State::Open => !tunnel.is_replaceable,
            // With no other node available, the draining one is acceptable.
            State::Draining(_) => !self.gave_up(),
            State::Suspended | State::Moved | State::Closing => false,
        };
        let tunnels = self.tunnels.iter().filter(unwanted).map(|tunnel| &tunnel.node);
        let avoiding = self.open() > 0 && self.attempts < AVOID_ATTEMPTS;
        let avoided = self.avoided.iter().filter(|(_, until)| avoiding && now < *until);
        tunnels.chain(avoided.map(|(node, _)| node)).cloned().collect()
    }

    /// Whether the next dial parks the connections that reach these nodes. One attempt of each search does.
    pub(crate) fn parks(&self, known: &[NodeId]) -> bool {
        self.attempts == 1 && !known.is_empty() && self.has_other_node(known.len())
    }

    /// Whether the cluster has more than this many nodes.
    pub(crate) fn has_other_node(&self, known: usize) -> bool {
        self.cluster_size.is_some_and(|nodes| nodes > known)
    }

    /// Whether the search for another node has failed, so that the draining node may be dialed again.
    fn gave_up(&self) -> bool {
        self.open() == 0 && self.attempts >= MAX_ATTEMPTS
    }

    /// Records a successful dial and returns the tunnel's ID. Returns `None` if the node is excluded, in which case the
    /// caller must drop the tunnel.
    pub(crate) fn opened(&mut self, node: &NodeId, now: Instant) -> Option<u64> {
        if self.nodes(now).contains(node) {
            self.dial_failed(now);
            return None;
        }
        self.dialing = false;
        self.backoff.reset();
        // Keep any backoff from a tunnel that ended during the dial.
        (self.attempts, self.degraded, self.dial_at) = (0, false, self.dial_at.max(now));
        (self.next_id, self.limited_since) = (self.next_id + 1, None);
        self.tunnels.push(OpenTunnel {
            id: self.next_id,
            node: node.clone(),
            since: now,
            state: State::Open,
            is_replaceable: false,
            has_moved: false,
            may_serve: true,
            is_reached: false,
        });
        self.max_open = self.max_open.max(self.open());
        if self.open() >= self.wanted {
            // Log again the next time tunnels are missing.
            self.reported = false;
        }
        Some(self.next_id)
    }

    /// Records a dial that failed or reached a known node. Returns the number of consecutive failures and the delay
    /// until the next attempt.
    pub(crate) fn dial_failed(&mut self, now: Instant) -> (u32, Duration) {
        self.dialing = false;
        self.attempts += 1;
        let attempts = self.attempts;
        self.dial_at = now + self.backoff.pause();
        if self.suspended_at.is_some_and(|at| now < at + AFTER_SUSPENSION) {
            self.dial_at = self.dial_at.min(now + MAX_DELAY_AFTER_SUSPENSION);
        }
        if self.attempts >= MAX_ATTEMPTS && self.open() > 0 {
            (self.attempts, self.degraded) = (0, true);
            self.backoff.reset();
            let has_all = self.cluster_size.is_some_and(|nodes| nodes.max(self.max_open) <= self.open());
            let pause = self.search_backoff.next_delay();
            self.dial_at = now + if has_all { pause.max(BLIND_SEARCH_INTERVAL) } else { pause };
        } else if self.attempts == MAX_ATTEMPTS
            && self.tunnels.iter().any(|tunnel| matches!(tunnel.state, State::Draining(_)))
        {
            self.dial_at = now;
        }
        (attempts, self.dial_at - now)
    }

    /// Whether the node has reported that it has no peers, so that one tunnel is all there can be.
    pub(crate) fn is_cluster_of_one(&self) -> bool {
        self.cluster_size == Some(1)
    }

    /// Records the size of the cluster, and restarts the search if a node has joined.
    pub(crate) fn set_cluster_size(&mut self, nodes: usize, now: Instant) {
        if self.cluster_size.replace(nodes).is_some_and(|before| nodes > before) {
            self.search_backoff.reset();
            self.dial_at = self.dial_at.min(now + JOIN_JITTER.mul_f32(rand::random()));
        }
    }

    /// Records that a node asked for a tunnel to close.
    pub(crate) fn drain(&mut self, id: u64, now: Instant) {
        if let Some(tunnel) = self.tunnels.iter_mut().find(|tunnel| {
            tunnel.id == id && matches!(tunnel.state, State::Open | State::Suspended | State::Moved)
        }) {
            tunnel.state = State::Draining(now);
            self.redial_soon(now);
        }
    }

    /// Records that a tunnel has stopped or resumed responding. Returns false if it is on its way out anyway.
    pub(crate) fn set_suspended(&mut self, id: u64, suspended: bool, now: Instant) -> bool {
        if suspended {
            self.suspended_at = Some(now);
        }
        let Some(tunnel) = self.tunnels.iter_mut().find(|tunnel| tunnel.id == id) else { return false };
        tunnel.state = match (tunnel.state, suspended) {
            (State::Open | State::Moved, true) => State::Suspended,
            (State::Suspended, false) if tunnel.has_moved => State::Moved,
            (State::Suspended, false) => State::Open,
            _ => return false,
        };
        tunnel.is_replaceable = true;
        if !suspended {
            (tunnel.is_reached, self.limited_since) = (false, None);
        }
        if suspended {
            self.redial_soon(now);
        }
        true
    }

    /// Records that a tunnel that was just suspended is being resumed. In a cluster its replacement is dialed at once, in
    /// case its node is dead.
    pub(crate) fn resuming(&mut self, id: u64, now: Instant) {
        let is_new = |tunnel: &OpenTunnel| tunnel.id == id && now < tunnel.since + RESUME_HEAD_START;
        if self.closing().count() >= MANY_REPLACED {
            self.head_start = now + LONG_HEAD_START;
        } else if self.is_cluster_of_one() {
            self.dial_at = now + RESUME_HEAD_START;
        } else if self.tunnels.iter().any(is_new) {
            self.dial_at = self.dial_at.max(now + self.flap_backoff.pause());
        } else {
            self.flap_backoff.reset();
        }
    }

    /// Records that a node has responded to a suspended tunnel, so that its replacement need not wait for a backoff.
    pub(crate) fn reached(&mut self, id: u64, is_resumed: bool, now: Instant) {
        if let Some(tunnel) =
            self.tunnels.iter_mut().find(|tunnel| tunnel.id == id && tunnel.state == State::Suspended)
        {
            tunnel.is_reached = true;
            self.dial_at = self.dial_at.min(if is_resumed { now + RESUME_HEAD_START } else { now });
        }
    }

    /// Records that a resumed tunnel is relayed or has a new address.
    pub(crate) fn moved(&mut self, id: u64, may_serve: bool, now: Instant) {
        if may_serve && self.closing().count() >= MANY_REPLACED {
            return;
        }
        let Some(tunnel) = self.tunnels.iter_mut().find(|tunnel| tunnel.id == id) else { return };
        (tunnel.has_moved, tunnel.may_serve) = (true, may_serve);
        if tunnel.state == State::Open {
            tunnel.state = State::Moved;
        }
        self.redial_soon(now);
    }

    /// The IDs of the tunnels that only finish their streams.
    fn closing(&self) -> impl Iterator<Item = u64> {
        self.tunnels.iter().filter(|tunnel| tunnel.state == State::Closing).map(|tunnel| tunnel.id)
    }

    /// Records a dial that got no permit. Returns whether an old connection must give way, which it does not in an
    /// outage. `is_connected`: some tunnel or lane works.
    pub(crate) fn at_limit(&mut self, is_connected: bool, now: Instant) -> bool {
        (self.dialing, self.dial_at, self.degraded) = (false, now, self.open() > 0);
        if self.open() == 0 && self.tunnels.iter().any(|tunnel| matches!(tunnel.state, State::Draining(_))) {
            // There is no room to make before break.
            self.attempts = MAX_ATTEMPTS + 1;
        }
        let is_reached =
            self.tunnels.iter().any(|tunnel| tunnel.state == State::Suspended && tunnel.is_reached);
        let may_recover = self.tunnels.iter().any(|tunnel| tunnel.state == State::Suspended);
        self.limited(is_connected || is_reached || !may_recover, now)
    }

    /// Records whether a failed dial could have succeeded with one connection less. Returns whether one must give way.
    pub(crate) fn limited(&mut self, is_limited: bool, now: Instant) -> bool {
        if !is_limited || self.tunnels.iter().any(|tunnel| tunnel.is_serving() && tunnel.may_serve) {
            self.limited_since = None;
            return false;
        }
        self.dial_at = self.dial_at.min(now + LIMITED_RETRY);
        let is_due = now >= *self.limited_since.get_or_insert(now) + EVICT_AFTER;
        if is_due {
            (self.limited_since, self.dial_at) = (None, now + LIMITED_RETRY);
            self.backoff.reset();
        }
        is_due
    }

    /// The position of a tunnel that another has replaced.
    fn replaced(&self) -> Option<usize> {
        self.tunnels.iter().position(|old| {
            let mut others = self.tunnels.iter().filter(|new| new.id != old.id && new.state == State::Open);
            old.state == State::Moved && self.open() > 0
                || old.is_replaceable
                    && matches!(old.state, State::Open | State::Suspended)
                    && (others.clone().count() >= self.wanted || others.any(|new| new.node == old.node))
        })
    }

    /// Records that a tunnel ended. Returns true if that was unexpected and no other tunnel is open.
    pub(crate) fn ended(&mut self, id: u64, now: Instant) -> bool {
        let Some(at) = self.tunnels.iter().position(|tunnel| tunnel.id == id) else { return false };
        let ended = self.tunnels.swap_remove(at);
        if (ended.state == State::Suspended || !self.is_serving()) && now >= ended.since + RESUME_HEAD_START {
            // Usually a node has just reported that it is gone, or its connection was the one too many.
            self.dial_at = self.dial_at.min(now);
        }
        if matches!(ended.state, State::Closing | State::Suspended) {
            return false;
        }
        self.redial_soon(now);
        if now < ended.since + MIN_STABLE_LIFETIME {
            self.dial_at = self.dial_at.max(now + self.flap_backoff.pause());
        } else {
            self.flap_backoff.reset();
        }
        self.open() == 0
    }

    /// Records that the network has changed, and that the caller has abandoned any dial.
    pub(crate) fn network_changed(&mut self, now: Instant) {
        self.dialing = false;
        self.redial_soon(now);
    }

    /// Schedules a replacement soon, with jitter so that agents that lost the same node do not dial in lockstep.
    fn redial_soon(&mut self, now: Instant) {
        (self.attempts, self.degraded) = (0, false);
        self.backoff.reset();
        self.search_backoff.reset();
        let pause = if self.open() == 0 { Duration::ZERO } else { self.backoff.pause() };
        self.dial_at = now + pause;
    }

    /// Returns the next action. Call repeatedly until it returns `Wait`.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        if let Some(oldest) = self.closing().min().filter(|_| self.closing().count() > MAX_REPLACED) {
            self.tunnels.retain(|tunnel| tunnel.id != oldest);
            return Next::Abort(oldest);
        }
        if let Some(at) = self.replaced() {
            self.tunnels[at].state = State::Closing;
            return Next::Retire(self.tunnels[at].id);
        }
        let open = self.open();
        let wanted = self.wanted;
        let alone = self.gave_up() && self.attempts > MAX_ATTEMPTS;
        let may_close =
            |since: Instant| open >= wanted || alone || open > 0 && now >= since + REPLACED_WITHIN;
        for tunnel in &mut self.tunnels {
            if let State::Draining(since) = tunnel.state
                && may_close(since)
            {
                tunnel.state = State::Closing;
                // Prune expired entries, or the list would grow with every node that ever drained.
                self.avoided.retain(|(_, until)| now < *until);
                self.avoided.push((tunnel.node.clone(), now + AVOID_PERIOD));
                let closing = tunnel.id;
                if open > 0 {
                    // Restart the search for a replacement.
                    self.redial_soon(now);
                }
                return Next::Close(closing);
            }
        }
        if self.degraded && open < wanted && !self.reported {
            self.reported = true;
            return Next::ReportDegraded;
        }
        if self.tunnels.iter().any(|tunnel| tunnel.state == State::Suspended) {
            self.dial_at = self.dial_at.max(self.head_start);
        }
        if !self.dialing && open < wanted && now >= self.dial_at {
            self.dialing = true;
            self.tunnels
                .iter_mut()
                .for_each(|tunnel| tunnel.is_replaceable = tunnel.state == State::Suspended);
            return Next::Dial;
        }
        let dial = (!self.dialing && open < wanted).then_some(self.dial_at);
        let replaced = self.tunnels.iter().filter_map(|tunnel| match tunnel.state {
            State::Draining(since) if open > 0 => Some(since + REPLACED_WITHIN),
            _ => None,
        });
        Next::Wait(replaced.chain(dial).min())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    fn node(id: &str) -> NodeId {
        id.parse().expect("a valid node ID")
    }

    #[test]
    fn the_only_nodes_tunnel_is_replaced_only_if_it_does_not_resume_in_place() {
        let mut agent = Simulation::new(1);
        assert_eq!(agent.run(9_000, &["a"]), ["+a"]);
        agent.plan.set_cluster_size(1, agent.now);
        agent.plan.set_suspended(1, true, agent.now);
        agent.plan.resuming(1, agent.now);
        assert!(agent.run(500, &["a"]).is_empty());
        agent.plan.set_suspended(1, false, agent.now);
        assert!(agent.run(9_000, &["a"]).is_empty());
        agent.plan.moved(1, true, agent.now);
        assert!(agent.run(100, &[]).is_empty() && agent.plan.is_serving());
        assert_eq!(agent.run(9_000, &["a"]), ["+a", "-1"]);
    }

    /// A plan on a simulated clock, where dials complete instantly.
    struct Simulation {
        plan: Plan,
        dials: u32,
        now: Instant,
    }

    impl Simulation {
        fn new(wanted: usize) -> Simulation {
            let now = Instant::now();
            Simulation { plan: Plan::new(wanted, now), now, dials: 0 }
        }

        /// Runs for `millis`, with dials reaching `nodes` in rotation. Returns the actions taken.
        fn run(&mut self, millis: u64, nodes: &[&str]) -> Vec<String> {
            let (end, mut nodes) = (self.now + Duration::from_millis(millis), nodes.iter().cycle());
            let mut done = Vec::new();
            loop {
                match self.plan.next(self.now) {
                    Next::Dial => match nodes.next().inspect(|_| self.dials += 1) {
                        Some(id) if self.plan.opened(&node(id), self.now).is_some() => {
                            done.push(format!("+{id}"))
                        }
                        Some(_) => {}
                        None => drop(self.plan.dial_failed(self.now)),
                    },
                    Next::Close(id) | Next::Retire(id) | Next::Abort(id) => {
                        done.push(format!("-{id}"));
                        self.plan.ended(id, self.now);
                    }
                    Next::ReportDegraded => done.push("fewer".into()),
                    Next::Wait(Some(until)) if until <= end => self.now = until.max(self.now),
                    Next::Wait(_) => {
                        self.now = end;
                        return done;
                    }
                }
            }
        }
    }

    #[test]
    fn dials_until_it_has_enough_distinct_nodes() {
        let mut sim = Simulation::new(2);
        assert_eq!(sim.run(1000, &["a", "a", "b"]), ["+a", "+b"]);
        assert_eq!(sim.run(60_000, &["c"]), [""; 0], "and no more");
        let mut one = Simulation::new(1);
        assert_eq!(one.run(60_000, &["a", "b"]), ["+a"]);
    }

    #[test]
    fn single_node_is_reported_once_and_retried_later() {
        let mut sim = Simulation::new(2);
        assert_eq!(sim.run(29_000, &["a"]), ["+a", "fewer"]);
        assert_eq!(sim.run(300_000, &["a"]), [""; 0]);
        assert_eq!(sim.run(300_000, &["b"]), ["+b"]);
        sim.plan.ended(2, sim.now);
        assert_eq!(sim.run(20_000, &["a"]), ["fewer"], "reported again after a recovery");
    }

    #[test]
    fn searches_become_rare_until_a_node_joins() {
        for cluster_size in [None, Some(1), Some(3)] {
            let mut sim = Simulation::new(2);
            sim.plan.cluster_size = cluster_size;
            sim.run(86_400_000, &["a"]);
            assert!(sim.dials < 100, "{} dials in a day", sim.dials);
        }
        let mut sim = Simulation::new(2);
        sim.plan.set_cluster_size(1, sim.now);
        sim.run(3_000_000, &["a"]);
        assert_eq!(sim.dials, 1 + MAX_ATTEMPTS);
        sim.plan.set_cluster_size(2, sim.now);
        assert_eq!(sim.run(6_000, &["a", "b"]), ["+b"]);
    }

    #[test]
    fn draining_tunnel_closes_once_another_is_open() {
        let mut sim = Simulation::new(2);
        sim.run(1000, &["a", "b"]);
        sim.plan.drain(1, sim.now);
        assert_eq!(sim.run(5000, &["a", "b", "c"]), ["+c", "-1"]);
        // With no third node it still closes, since another tunnel is open.
        sim.plan.drain(2, sim.now);
        let mut done = sim.run(REPLACED_WITHIN.as_millis() as u64, &["b", "c"]);
        // Backoff is random, so five attempts may have failed by now.
        done.retain(|step| step != "fewer");
        assert_eq!(done, ["-2"]);
        // The only tunnel is replaced before it closes.
        let mut single = Simulation::new(1);
        single.run(1000, &["a"]);
        single.plan.drain(1, single.now);
        assert_eq!(single.run(60_000, &["a", "a", "b"]), ["+b", "-1"]);
        // With no other node, the draining node gets the new tunnel before the old one closes.
        single.plan.drain(2, single.now);
        assert_eq!(single.run(60_000, &["b"]), ["+b", "-2"]);
        // No node accepts a tunnel: the draining node is shutting down.
        single.plan.drain(3, single.now);
        assert_eq!(single.run(10_000, &[]), ["-3"]);
    }

    #[test]
    fn a_suspended_tunnel_is_retired_only_once_it_is_replaced() {
        let mut sim = Simulation::new(1);
        sim.run(10_000, &["a"]);
        sim.plan.set_suspended(1, true, sim.now);
        assert_eq!((sim.run(60_000, &[]).len(), sim.plan.is_serving()), (0, false));
        sim.plan.set_suspended(1, false, sim.now);
        assert_eq!((sim.run(60_000, &["a"]).len(), sim.plan.is_serving()), (0, true));
        sim.plan.set_suspended(1, true, sim.now);
        assert_eq!(sim.run(0, &["a"]), ["+a", "-1"]);
        // It recovers during the dial. The new tunnel may already have requests.
        sim.plan.set_suspended(2, true, sim.now);
        assert_eq!(sim.plan.next(sim.now), Next::Dial);
        sim.plan.set_suspended(2, false, sim.now);
        assert_eq!(sim.plan.opened(&node("a"), sim.now), Some(3));
        assert_eq!(sim.plan.next(sim.now), Next::Retire(2));
    }

    #[test]
    fn avoided_node_is_used_as_a_last_resort() {
        let mut sim = Simulation::new(2);
        sim.run(1000, &["a", "b", "c"]);
        sim.plan.drain(1, sim.now);
        assert_eq!(sim.run(5000, &["a", "b", "c"]), ["+c", "-1"]);
        sim.plan.drain(2, sim.now);
        let mut done = sim.run(10_000, &["b", "c"]);
        // Five attempts may fail before the tunnel closes.
        done.retain(|step| step != "fewer");
        assert_eq!(done, ["-2", "+b"]);
    }

    #[test]
    fn last_tunnel_is_replaced_immediately() {
        let mut sim = Simulation::new(2);
        sim.run(10_000, &["a", "b"]);
        assert!(!sim.plan.ended(1, sim.now), "there is another");
        assert!(sim.plan.ended(2, sim.now), "there is none");
        assert_eq!(sim.plan.next(sim.now), Next::Dial);
        sim.plan.dial_failed(sim.now);
        assert!(matches!(sim.plan.next(sim.now), Next::Wait(Some(_)) | Next::Dial));
        assert!(!sim.plan.ended(7, sim.now), "unknown tunnel");
    }

    /// Guards against a reconnect storm, such as when a token shared by many agents expires.
    #[test]
    fn short_lived_tunnels_back_off() {
        for wanted in [1, 2] {
            let mut sim = Simulation::new(wanted);
            let (start, mut dials) = (sim.now, 0);
            while sim.now < start + Duration::from_secs(60) {
                dials += sim.run(10, &["a", "b"]).iter().filter(|step| step.starts_with('+')).count();
                let open: Vec<_> = sim.plan.tunnels.iter().map(|tunnel| tunnel.id).collect();
                for id in open {
                    sim.plan.ended(id, sim.now);
                }
            }
            assert!((2..300).contains(&dials), "{dials}");
        }
    }

    /// For any order of events: no two open tunnels share a node, there are never more than wanted, the last tunnel is
    /// not closed while attempts continue, and the target is reached once nodes respond.
    #[test]
    fn converges_after_any_sequence_of_events() {
        for seed in 0..1000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let wanted = rng.random_range(1..4);
            let (mut plan, mut now) = (Plan::new(wanted, Instant::now()), Instant::now());
            let mut dialing = false;
            for step in 0..400 {
                let calm = step > 250;
                match plan.next(now) {
                    Next::Dial => {
                        assert!(!dialing, "seed {seed}: two dials at once");
                        dialing = true;
                    }
                    Next::Close(_) => {
                        let gave_up = plan.attempts >= MAX_ATTEMPTS;
                        assert!(plan.open() > 0 || gave_up, "seed {seed}: closed without a replacement");
                    }
                    Next::Retire(_) => assert!(plan.open() > 0, "seed {seed}: retired without a replacement"),
                    Next::ReportDegraded | Next::Abort(_) => {}
                    Next::Wait(until) => {
                        let pause = Duration::from_millis(rng.random_range(0..2000));
                        now = if calm {
                            until.unwrap_or(now + DEGRADED_RETRY_INTERVAL).max(now)
                        } else {
                            now + pause
                        };
                    }
                }
                let node = node(["a", "b", "c", "d"][rng.random_range(0..4)]);
                if dialing && rng.random_bool(0.7) {
                    dialing = false;
                    match rng.random_range(0..4) {
                        0 | 1 if !calm => drop(plan.dial_failed(now)),
                        _ => drop(plan.opened(&node, now)),
                    }
                }
                let ids: Vec<_> = plan.tunnels.iter().map(|tunnel| tunnel.id).collect();
                if !ids.is_empty() && !calm {
                    let id = ids[rng.random_range(0..ids.len())];
                    match rng.random_range(0..8) {
                        0 => drop(plan.ended(id, now)),
                        1 => plan.drain(id, now),
                        2 | 3 => drop(plan.set_suspended(id, rng.random(), now)),
                        _ => {}
                    }
                }
                if plan.replaced().is_some() {
                    continue;
                }
                let open: Vec<_> = plan.tunnels.iter().filter(|tunnel| tunnel.state == State::Open).collect();
                assert!(open.len() <= wanted, "seed {seed}");
                for (n, tunnel) in open.iter().enumerate() {
                    assert!(
                        open[..n].iter().all(|other| other.node != tunnel.node),
                        "seed {seed}: twice {}",
                        tunnel.node
                    );
                }
            }
            assert_eq!(plan.open(), wanted, "seed {seed}");
        }
    }
}
