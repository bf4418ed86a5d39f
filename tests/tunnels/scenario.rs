//! What a seed stands for: a cluster, the agent's line, and faults. Times are in seconds.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// The seeds of [`Scenario::rare`].
const RARE: std::ops::Range<u64> = 100..106;

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Balancer {
    RoundRobin,
    /// All nodes but the first have this many connections of other agents.
    LeastConn(usize),
    SourceHash,
}

/// The ends that learn of a broken connection. Any other sees silence.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Ends {
    Neither,
    Agent,
    Node,
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// Nothing passes for this long, and nothing is lost.
    Silence(u64),
    Break(Ends),
    /// Only one of the agent's connections breaks.
    BreakOne(Ends),
    /// The connections are reset this many times, each after a new session.
    Flap(u64),
    /// A firewall beside the agent resets its connections and dials for this long.
    Reject(u64),
    /// The connections are reset, and new ones take 5 s to reach a node.
    SlowHandshakes,
    /// The connections are reset while the source of tokens hangs for this long.
    TokensHang(u64),
    NewAddress,
    /// A request, or its response, has bytes that break every connection.
    Blocked {
        ends: Ends,
        in_response: bool,
    },
    /// A listener gets `allow_ips` in an outage.
    Reload(Ends),
    /// An agent with the same instance name starts, before a silence.
    Clone,
    Drain(u64),
    Kick,
    /// The tunnels are kicked this many times, each after a new session.
    Kicks(u64),
    Revoke,
    /// A node is down for this long, and takes as long again to join.
    RestartNode(u64),
    /// The agent is killed, and starts again after this long.
    RestartAgent(Ends, u64),
    /// A service manager stops the process, and starts it again this long after its exit.
    Stop(Process, Signal, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Process {
    /// The node with the most tunnels.
    Node,
    Agent,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Signal {
    Term,
    Kill,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Scenario {
    pub(crate) nodes: usize,
    pub(crate) tunnels: usize,
    pub(crate) balancer: Balancer,
    pub(crate) latency_ms: u64,
    pub(crate) bytes_per_second: u32,
    /// The balancer's limit for the agent's connections.
    pub(crate) limit: Option<usize>,
    pub(crate) max_connections: Option<usize>,
    pub(crate) token_lifetime: u64,
    /// `proxy.endpoint_grace`.
    pub(crate) grace: u64,
    /// A second agent on a sound line serves the same endpoints, with a lower priority.
    pub(crate) has_standby: bool,
    /// Enough sessions for a worker's lane.
    pub(crate) is_busy: bool,
    /// Each fault meets a large echo, which fills the line in both directions.
    pub(crate) has_transfers: bool,
    /// Only sessions are open during the faults, and of a busy agent's only the last.
    pub(crate) is_quiet: bool,
    /// Two clients always have a GET open, to which the service responds after 25 s.
    pub(crate) has_long_polls: bool,
    /// The time between the GETs and POSTs of [`crate::run::Outcome::failures`], if there are any.
    pub(crate) load_interval: Option<f64>,
    /// The manual promises that sessions survive all of the faults.
    pub(crate) is_survivable: bool,
    /// Each with the pause after its start, or after its end in a survivable scenario.
    pub(crate) faults: Vec<(Fault, f64)>,
}

impl Scenario {
    pub(crate) fn new(seed: u64) -> Scenario {
        if RARE.contains(&seed) {
            return Scenario::rare(seed - RARE.start);
        }
        let rng = &mut StdRng::seed_from_u64(seed);
        let is_survivable = rng.random_bool(0.35);
        let count = rng.random_range(1..=if is_survivable { 2 } else { 4 });
        let faults = (0..count).map(|_| match is_survivable {
            true => (survivable(rng), rng.random_range(18.0..20.0)),
            false => (any(rng), rng.random_range(0.0..3.0_f64).powi(2)),
        });
        Scenario {
            faults: faults.collect(),
            nodes: pick(rng, &[1, 1, 1, 2, 2, 2, 3]),
            tunnels: pick(rng, &[1, 2, 2]),
            balancer: match rng.random_range(0..5) {
                0 => Balancer::SourceHash,
                1 | 2 => Balancer::LeastConn(rng.random_range(0..6)),
                _ => Balancer::RoundRobin,
            },
            latency_ms: pick(rng, &[1, 15, 40, 80]),
            bytes_per_second: pick(rng, &[100_000, 200_000, 2_000_000]),
            limit: (!is_survivable && rng.random_bool(0.25)).then(|| rng.random_range(1..=5)),
            max_connections: rng.random_bool(0.2).then(|| rng.random_range(1..=4)),
            token_lifetime: pick(rng, &[if is_survivable { 3600 } else { 20 }, 3600]),
            // Not drawn, so that the seeds of past faults keep their scenarios.
            grace: if seed.is_multiple_of(5) { 20 } else { 1 },
            has_standby: rng.random_bool(0.3),
            is_busy: rng.random_bool(0.25),
            has_transfers: rng.random_bool(0.25),
            is_quiet: rng.random_bool(0.15),
            has_long_polls: false,
            load_interval: None,
            is_survivable,
        }
    }

    /// A scenario for rule 6, with one node or three. Its last fault is a [`Fault::Stop`] with this signal.
    pub(crate) fn restart(seed: u64, signal: Signal) -> Scenario {
        let mut scenario = Scenario::new(seed);
        let rng = &mut StdRng::seed_from_u64(!seed);
        scenario.nodes = pick(rng, &[1, 1, 3]);
        scenario.has_standby = false;
        scenario.has_transfers = false;
        scenario.is_survivable = false;
        scenario.has_long_polls = rng.random_bool(0.2);
        scenario.load_interval = Some(0.2);
        let process = pick(rng, &[Process::Node, Process::Node, Process::Node, Process::Agent]);
        let stop = (Fault::Stop(process, signal, pick(rng, &[0, 0, 0, 3, 10, 40])), 0.0);
        // A second fault gives the scenario an open session.
        scenario.faults =
            if rng.random() { vec![stop] } else { vec![(Fault::BreakOne(Ends::Both), 20.0), stop] };
        scenario
    }

    /// One node, one agent with one tunnel, and a fault that its sessions survive.
    pub(crate) fn plain(fault: Fault) -> Scenario {
        Scenario {
            nodes: 1,
            tunnels: 1,
            balancer: Balancer::RoundRobin,
            latency_ms: 15,
            bytes_per_second: 200_000,
            limit: None,
            max_connections: None,
            token_lifetime: 3600,
            grace: 1,
            has_standby: false,
            is_busy: false,
            has_transfers: false,
            is_quiet: true,
            has_long_polls: false,
            load_interval: None,
            is_survivable: true,
            faults: vec![(fault, 25.0)],
        }
    }

    /// Combinations that are too rare among a few hundred seeds.
    fn rare(number: u64) -> Scenario {
        let plain = Scenario::plain;
        match number {
            // The only session is on a lane of a replaced tunnel, and outlasts its token.
            0 => Scenario { is_busy: true, token_lifetime: 20, ..plain(Fault::NewAddress) },
            // Nothing is open but the queued end of a session.
            1 => plain(Fault::Reload(Ends::Both)),
            2 => Scenario { is_busy: true, ..plain(Fault::Clone) },
            3 => Scenario { nodes: 3, tunnels: 2, ..plain(Fault::Flap(40)) },
            // Half of the requests that the replaced listener refuses are relayed.
            4 => Scenario { nodes: 2, ..plain(Fault::Reload(Ends::Neither)) },
            _ => Scenario {
                is_busy: true,
                is_quiet: false,
                limit: Some(2),
                is_survivable: false,
                ..plain(Fault::Break(Ends::Neither))
            },
        }
    }
}

fn pick<T: Copy>(rng: &mut StdRng, values: &[T]) -> T {
    *values.choose(rng).unwrap()
}

fn ends(rng: &mut StdRng) -> Ends {
    pick(rng, &[Ends::Neither, Ends::Agent, Ends::Node, Ends::Both])
}

fn survivable(rng: &mut StdRng) -> Fault {
    match rng.random_range(0..24) {
        0..5 => Fault::Silence(pick(rng, &[3, 4, 8, 9, 14, 30])),
        5..9 => Fault::Break(ends(rng)),
        9..12 => Fault::BreakOne(ends(rng)),
        12..14 => Fault::Reject(rng.random_range(2..20)),
        14..16 => Fault::SlowHandshakes,
        16..18 => Fault::TokensHang(rng.random_range(5..25)),
        18..20 => Fault::NewAddress,
        20..22 => Fault::Reload(ends(rng)),
        22 => Fault::Clone,
        _ => Fault::Flap(pick(rng, &[3, 5, 24])),
    }
}

fn any(rng: &mut StdRng) -> Fault {
    match rng.random_range(0..100) {
        0..14 => Fault::Blocked { ends: ends(rng), in_response: rng.random() },
        14..21 => Fault::Drain(rng.random_range(1..15)),
        21..26 => Fault::Kick,
        26..31 => Fault::Revoke,
        31..39 => Fault::RestartNode(rng.random_range(0..4)),
        39..46 => Fault::RestartAgent(ends(rng), pick(rng, &[0, 3, 25])),
        46 => Fault::Silence(140),
        _ => survivable(rng),
    }
}
