//! Which tunnels an agent holds. Pure: what has happened and the time in, what to do out.
//!
//! ```text
//!            ┌─ one more is wanted ─► Dial ─► opened, to a node that the agent has not ─► open
//!  next(now)─┤                                to one that it has ─► dropped: a few more tries, then a rest
//!            ├─ one drains, and another is open ─► Leave
//!            └─ else Wait
//! ```
//! Make before break: a draining tunnel is left once another is open, or once several tries found no other node and the
//! draining one refused, too.

use std::time::Duration;

use piko_tunnel::backoff::Backoff;
use piko_wire::NodeId;
use tokio::time::Instant;

/// Tries that reach no node but those the agent has, or none at all, before it makes do with what it has: about three
/// seconds.
const MAX_ATTEMPTS: u32 = 5;
/// How long it makes do with fewer tunnels than wanted, before it looks for another node again.
const DEGRADED_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a node that wanted a tunnel to end is taken only where no other is found.
const AVOID_PERIOD: Duration = Duration::from_secs(30);
/// Tries for another node, before one that is avoided will do. Most have it still refuse (it leaves), but one that sent
/// only this tunnel away takes the next.
const AVOID_ATTEMPTS: u32 = 3;
/// How long a tunnel that drains is kept for its replacement while another one is open.
const REPLACED_WITHIN: Duration = Duration::from_secs(1);
/// A tunnel that was open for less has not helped: what cut it, a token at its end or a balancer that lets nothing live,
/// cuts the next one, too.
const MIN_STABLE_LIFETIME: Duration = Duration::from_secs(5);

/// The tunnels of one agent.
#[derive(Debug)]
pub(crate) struct Plan {
    wanted: usize,
    tunnels: Vec<OpenTunnel>,
    /// Nodes that had a tunnel end, until when they are avoided.
    avoided: Vec<(NodeId, Instant)>,
    dialing: bool,
    dial_at: Instant,
    backoff: Backoff,
    /// Pauses after brief tunnels.
    flap_backoff: Backoff,
    /// Tries since the last that brought a tunnel, or the last rest.
    attempts: u32,
    /// It makes do with fewer tunnels than wanted.
    degraded: bool,
    /// The log has a line about it: the next comes only after all were there again.
    reported: bool,
    next_id: u64,
}

/// A tunnel that has not ended.
#[derive(Debug)]
struct OpenTunnel {
    id: u64,
    node: NodeId,
    since: Instant,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// It takes streams, and its node wants no change.
    Open,
    /// It does, but its node wants it to end. Since when.
    Draining(Instant),
    /// It finishes what it has.
    Closing,
}

/// What the agent has to do next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Dial a node; then [`Plan::opened`] or [`Plan::dial_failed`] says how that went.
    Dial,
    /// Let this tunnel finish what it has, and end.
    Close(u64),
    /// Say that no other node was found for as many tunnels as are wanted.
    ReportDegraded,
    /// Nothing before that moment. With `None`, nothing until something happens.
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
            backoff: Backoff::agent(),
            flap_backoff: Backoff::agent(),
            attempts: 0,
            degraded: false,
            reported: false,
            next_id: 0,
        }
    }

    /// Tunnels that take streams and may go on to.
    pub(crate) fn open(&self) -> usize {
        self.tunnels.iter().filter(|tunnel| tunnel.state == State::Open).count()
    }

    /// Nodes that another tunnel is not wanted to.
    pub(crate) fn nodes(&self, now: Instant) -> Vec<NodeId> {
        let unwanted = |tunnel: &&OpenTunnel| match tunnel.state {
            State::Open => true,
            // Where there is no other node, the one that drains has to do.
            State::Draining(_) => !self.gave_up(),
            State::Closing => false,
        };
        let tunnels = self.tunnels.iter().filter(unwanted).map(|tunnel| &tunnel.node);
        let avoiding = self.open() > 0 && self.attempts < AVOID_ATTEMPTS;
        let avoided = self.avoided.iter().filter(|(_, until)| avoiding && now < *until);
        tunnels.chain(avoided.map(|(node, _)| node)).cloned().collect()
    }

    /// No other node was found: the one that drains may be asked for a new tunnel.
    fn gave_up(&self) -> bool {
        self.open() == 0 && self.attempts >= MAX_ATTEMPTS
    }

    /// Notes that a node was dialled, and returns the number of its tunnel. Returns `None` if the agent has one to it
    /// already: then the new one is to be dropped.
    pub(crate) fn opened(&mut self, node: &NodeId, now: Instant) -> Option<u64> {
        if self.nodes(now).contains(node) {
            self.dial_failed(now);
            return None;
        }
        self.dialing = false;
        self.backoff.reset();
        // Another tunnel may have ended meanwhile, with a pause after it.
        (self.attempts, self.degraded, self.dial_at) = (0, false, self.dial_at.max(now));
        self.next_id += 1;
        self.tunnels.push(OpenTunnel { id: self.next_id, node: node.clone(), since: now, state: State::Open });
        if self.open() >= self.wanted {
            // All are there: should one be missing again, that is worth a line.
            self.reported = false;
        }
        Some(self.next_id)
    }

    /// A dial brought no tunnel: no node answered well, or one that the agent has a tunnel to already. Returns which
    /// one in a row it was, and when the next follows.
    pub(crate) fn dial_failed(&mut self, now: Instant) -> (u32, Duration) {
        self.dialing = false;
        self.attempts += 1;
        let attempts = self.attempts;
        self.dial_at = now + self.backoff.pause();
        if self.attempts >= MAX_ATTEMPTS && self.open() > 0 {
            (self.attempts, self.degraded) = (0, true);
            self.backoff.reset();
            self.dial_at = now + DEGRADED_RETRY_INTERVAL;
        } else if self.attempts == MAX_ATTEMPTS && self.tunnels.iter().any(|tunnel| matches!(tunnel.state, State::Draining(_))) {
            self.dial_at = now;
        }
        (attempts, self.dial_at - now)
    }

    /// A node wants a tunnel to end.
    pub(crate) fn drain(&mut self, id: u64, now: Instant) {
        if let Some(tunnel) = self.tunnels.iter_mut().find(|tunnel| tunnel.id == id && tunnel.state == State::Open) {
            tunnel.state = State::Draining(now);
            self.redial_soon(now);
        }
    }

    /// Notes that a tunnel has ended. Returns true if it was not left and no other one is open.
    pub(crate) fn ended(&mut self, id: u64, now: Instant) -> bool {
        let Some(at) = self.tunnels.iter().position(|tunnel| tunnel.id == id) else { return false };
        let ended = self.tunnels.swap_remove(at);
        if ended.state == State::Closing {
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

    /// One tunnel fewer: looks for another soon, but not in step with all that lost the same node.
    fn redial_soon(&mut self, now: Instant) {
        (self.attempts, self.degraded) = (0, false);
        self.backoff.reset();
        let pause = if self.open() == 0 { Duration::ZERO } else { self.backoff.pause() };
        self.dial_at = now + pause;
    }

    /// What to do now. To be asked until it says `Wait`.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        let open = self.open();
        let wanted = self.wanted;
        let alone = self.gave_up() && self.attempts > MAX_ATTEMPTS;
        let may_close = |since: Instant| open >= wanted || alone || open > 0 && now >= since + REPLACED_WITHIN;
        for tunnel in &mut self.tunnels {
            if let State::Draining(since) = tunnel.state
                && may_close(since)
            {
                tunnel.state = State::Closing;
                // Expired ones go: the list would grow with each node that ever drained.
                self.avoided.retain(|(_, until)| now < *until);
                self.avoided.push((tunnel.node.clone(), now + AVOID_PERIOD));
                let closing = tunnel.id;
                if open > 0 {
                    // What it was to be replaced by was not found in time: the search begins anew.
                    self.redial_soon(now);
                }
                return Next::Close(closing);
            }
        }
        if self.degraded && open < wanted && !self.reported {
            self.reported = true;
            return Next::ReportDegraded;
        }
        if !self.dialing && open < wanted && now >= self.dial_at {
            self.dialing = true;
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
        id.parse().expect("it is one")
    }

    /// A plan, with the dial that is under way taken for granted.
    struct Simulation {
        plan: Plan,
        now: Instant,
    }

    impl Simulation {
        fn new(wanted: usize) -> Simulation {
            let now = Instant::now();
            Simulation { plan: Plan::new(wanted, now), now }
        }

        /// Everything it does by then, dials answered by the nodes in turn.
        fn run(&mut self, millis: u64, nodes: &[&str]) -> Vec<String> {
            let (end, mut nodes) = (self.now + Duration::from_millis(millis), nodes.iter().cycle());
            let mut done = Vec::new();
            loop {
                match self.plan.next(self.now) {
                    Next::Dial => match nodes.next() {
                        Some(id) if self.plan.opened(&node(id), self.now).is_some() => {
                            done.push(format!("+{id}"))
                        }
                        Some(_) => {}
                        None => drop(self.plan.dial_failed(self.now)),
                    },
                    Next::Close(id) => {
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
    fn it_dials_until_it_has_tunnels_to_as_many_nodes() {
        let mut sim = Simulation::new(2);
        assert_eq!(sim.run(1000, &["a", "a", "b"]), ["+a", "+b"]);
        assert_eq!(sim.run(60_000, &["c"]), [""; 0], "and no more");
        let mut one = Simulation::new(1);
        assert_eq!(one.run(60_000, &["a", "b"]), ["+a"]);
    }

    #[test]
    fn where_there_is_one_node_it_says_so_once_and_looks_again_later() {
        let mut sim = Simulation::new(2);
        assert_eq!(sim.run(29_000, &["a"]), ["+a", "fewer"]);
        assert_eq!(sim.run(300_000, &["a"]), [""; 0]);
        assert_eq!(sim.run(DEGRADED_RETRY_INTERVAL.as_millis() as u64 + 4000, &["b"]), ["+b"]);
        sim.plan.ended(2, sim.now);
        assert_eq!(sim.run(20_000, &["a"]), ["fewer"], "it had two meanwhile");
    }

    #[test]
    fn a_tunnel_that_drains_is_left_when_another_is_open() {
        let mut sim = Simulation::new(2);
        sim.run(1000, &["a", "b"]);
        sim.plan.drain(1, sim.now);
        assert_eq!(sim.run(5000, &["a", "b", "c"]), ["+c", "-1"]);
        // No third node: it goes all the same, since one is open.
        sim.plan.drain(2, sim.now);
        let mut done = sim.run(REPLACED_WITHIN.as_millis() as u64, &["b", "c"]);
        // The pauses between tries are random: five of them may be over by then.
        done.retain(|step| step != "fewer");
        assert_eq!(done, ["-2"]);
        // The last one: a new one first.
        let mut single = Simulation::new(1);
        single.run(1000, &["a"]);
        single.plan.drain(1, single.now);
        assert_eq!(single.run(60_000, &["a", "a", "b"]), ["+b", "-1"]);
        // Nobody else answers: the node has to do that wants it to go, and has the new one before the old one ends.
        single.plan.drain(2, single.now);
        assert_eq!(single.run(60_000, &["b"]), ["+b", "-2"]);
        // Not even that: it shuts down.
        single.plan.drain(3, single.now);
        assert_eq!(single.run(10_000, &[]), ["-3"]);
    }

    #[test]
    fn a_node_that_sent_it_away_will_do_where_there_is_no_other() {
        let mut sim = Simulation::new(2);
        sim.run(1000, &["a", "b", "c"]);
        sim.plan.drain(1, sim.now);
        assert_eq!(sim.run(5000, &["a", "b", "c"]), ["+c", "-1"]);
        sim.plan.drain(2, sim.now);
        let mut done = sim.run(10_000, &["b", "c"]);
        // As above: five tries may be over before the tunnel is left.
        done.retain(|step| step != "fewer");
        assert_eq!(done, ["-2", "+b"]);
    }

    #[test]
    fn the_last_tunnel_lost_is_replaced_at_once() {
        let mut sim = Simulation::new(2);
        sim.run(10_000, &["a", "b"]);
        assert!(!sim.plan.ended(1, sim.now), "there is another");
        assert!(sim.plan.ended(2, sim.now), "there is none");
        assert_eq!(sim.plan.next(sim.now), Next::Dial);
        sim.plan.dial_failed(sim.now);
        assert!(matches!(sim.plan.next(sim.now), Next::Wait(Some(_)) | Next::Dial));
        assert!(!sim.plan.ended(7, sim.now), "one that nobody knows");
    }

    /// A token of many agents came to its end: until the second was over, each dialled forty times.
    #[test]
    fn tunnels_that_are_cut_at_once_are_not_dialled_in_a_loop() {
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

    /// Any order of events: never two tunnels to one node beside each other, never more than wanted, never a last open
    /// one left while tries for another go on, and with nodes that answer as many as wanted in the end.
    #[test]
    fn whatever_happens_it_ends_with_the_tunnels_it_wants() {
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
                        assert!(plan.open() > 0 || gave_up, "seed {seed}: left without another");
                    }
                    Next::ReportDegraded => {}
                    Next::Wait(until) => {
                        let pause = Duration::from_millis(rng.random_range(0..2000));
                        now = if calm { until.unwrap_or(now + DEGRADED_RETRY_INTERVAL).max(now) } else { now + pause };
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
                        _ => {}
                    }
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
