//! One run: the start, the faults under load, the recovery, and the shutdown.

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use piko_gateway::node::simulated::SimulatedNode;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tracing::info;

use crate::clients::{Failure, PROBE_TIMEOUT};
use crate::scenario::{Balancer, Scenario};
use crate::service::pattern;
use crate::trace::{self, check, now, sleep};
use crate::world::{Site, World};

/// The seconds without a failed probe after which the service counts as recovered.
const STABLE: f64 = 10.0;
/// The seconds within which everything ends: a PING's interval and timeout, and `session_timeout`, with a margin.
const LONGEST_TIMEOUT: f64 = 150.0;
/// Rule 5: the agents' current tunnels, and the most replaced ones.
const MAX_TUNNELS: usize = 24;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Mode {
    KeepsSessions,
    /// With `tunnel.session_timeout: 0`.
    Baseline,
    /// A baseline whose last fault waits until there is a tunnel to break.
    ConnectedBaseline,
}

/// The number of tunnels on each node, with each time at which it changed.
type TunnelHistory = Vec<(f64, Vec<usize>)>;

/// Its points in time count from the start of the first fault.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) violation: Option<String>,
    /// The seconds from the end of the last fault until requests, and UDP flows, no longer fail.
    pub(crate) recovery: [f64; 2],
    /// Whether the nodes gained a tunnel between the last two faults.
    pub(crate) has_reconnected: bool,
    /// When the last fault ended.
    pub(crate) ended_at: f64,
    /// The failed requests of a scenario with a `load_interval`.
    pub(crate) failures: Vec<Failure>,
    /// The statuses of the long polls.
    pub(crate) polls: Vec<u16>,
    /// When the agent dialed.
    pub(crate) dials: Vec<f64>,
    /// This is recorded only with a `load_interval`.
    pub(crate) tunnels: TunnelHistory,
    pub(crate) trace: String,
}

impl Outcome {
    pub(crate) fn tunnels_at(&self, time: f64) -> &[usize] {
        &self.tunnels.iter().rfind(|(at, _)| *at <= time).unwrap().1
    }

    /// The seconds from the end of the last fault to the start of the last failed request.
    pub(crate) fn outage(&self) -> f64 {
        self.failures.iter().map(|failure| failure.began - self.ended_at).fold(0.0, f64::max)
    }
}

pub(crate) fn run(scenario: Scenario, mode: Mode) -> Outcome {
    let keeps_sessions = mode == Mode::KeepsSessions;
    // A task that never yields, or never stops waking itself, also stops the simulated clock.
    let cpu_seconds = rustix::process::Rlimit { current: Some(30), maximum: Some(30) };
    rustix::process::setrlimit(rustix::process::Resource::Cpu, cpu_seconds).unwrap();
    Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(async {
        trace::start();
        tokio::spawn(advance_wall_clock());
        tokio::task::yield_now().await;
        let world = World::new(scenario, keeps_sessions);
        for node in 0..world.scenario.nodes {
            world.start_node(node, 0.0).await;
        }
        sleep(1.5).await;
        let tasks = Handle::current().metrics().num_alive_tasks();
        connect(&world).await;
        let outcome = suffer(&world, mode).await;
        if keeps_sessions {
            finish(&world, tasks).await;
        }
        let (violation, trace) = trace::finish();
        Outcome { violation, trace, ..outcome }
    })
}

async fn advance_wall_clock() {
    let clock = File::open(std::env::var("SIMULATED_CLOCK").unwrap()).unwrap();
    loop {
        clock.set_modified(UNIX_EPOCH + Duration::from_secs(1_800_000_000 + now() as u64)).unwrap();
        sleep(1.0).await;
    }
}

async fn within(seconds: f64, condition: impl Fn() -> bool) -> bool {
    let deadline = now() + seconds;
    while !condition() && now() < deadline {
        sleep(0.5).await;
    }
    condition()
}

fn total(world: &World, count: fn(&SimulatedNode) -> usize) -> usize {
    world.nodes.lock().iter().flatten().map(count).sum()
}

/// Starts the agents and the sessions. Unless the balancer prevents it, the tunnels and a lane must reach their nodes.
async fn connect(world: &Arc<World>) {
    let Scenario { nodes, tunnels, balancer, limit, max_connections, has_standby, is_busy, .. } =
        world.scenario;
    world.start_agent(Site::Main);
    let is_free = limit.or(max_connections).is_none();
    let expected = if is_free && balancer != Balancer::SourceHash { tunnels.min(nodes) } else { 1 };
    let has_all = within(10.0, || total(world, SimulatedNode::tunnels) >= expected).await;
    check(4, has_all, format_args!("the agent lacks a tunnel"));
    sleep(0.5).await;
    if has_standby {
        world.start_agent(Site::Standby);
    }
    let mut crowd = JoinSet::new();
    for number in 0..if is_busy { 14 } else { world.scenario.faults.len() - 1 } {
        let session =
            world.clients.track_future(world.clone().session(10, if number == 0 { 3.0 } else { 20.0 }));
        if world.scenario.is_quiet && is_busy && number < 13 {
            crowd.spawn(session);
        } else {
            tokio::spawn(session);
        }
        sleep(if number < 10 { 0.0 } else { 0.7 }).await;
    }
    if is_free && is_busy {
        let has_lane = within(15.0, || total(world, SimulatedNode::lanes) > 0).await;
        check(4, has_lane, format_args!("a busy agent has no lane"));
    }
}

/// Injects the faults, and measures the recovery.
async fn suffer(world: &Arc<World>, mode: Mode) -> Outcome {
    let failed_at = Arc::new(Mutex::new([0.0; 2]));
    let mut probes = JoinSet::new();
    let mut faults = JoinSet::new();
    let mut ended_at = 0.0;
    let mut tunnels = Vec::new();
    let failures = Arc::<Mutex<Vec<Failure>>>::default();
    let history = Arc::<Mutex<TunnelHistory>>::default();
    if let Some(interval) = world.scenario.load_interval {
        probes.spawn(watch_tunnels(world.clone(), history.clone()));
        probes.spawn(load(world.clone(), interval, failures.clone()));
    }
    let polls = Arc::<Mutex<Vec<u16>>>::default();
    if world.scenario.has_long_polls {
        probes.spawn(world.clone().long_polls(polls.clone()));
        // A second client is in the middle of a poll whenever one of the first client's ends.
        let second = world.clone().long_polls(polls.clone());
        probes.spawn(sleep(12.0).then(|()| second));
    }
    let mut began_at = None;
    let mut start_probes = || {
        probes.spawn(world.clone().flow());
        probes.spawn(probe(world.clone(), failed_at.clone()));
    };
    let is_quiet = world.scenario.is_quiet;
    if !is_quiet {
        start_probes();
    }
    for (number, (fault, pause)) in world.scenario.faults.iter().copied().enumerate() {
        if world.scenario.has_transfers {
            world.clients.spawn(world.clone().session(400_000, 20.0));
        }
        let lead = if number == 0 || world.scenario.is_survivable { 2.5 } else { 0.0 };
        world.clients.spawn(world.clone().tail(lead + 0.1));
        if !is_quiet && lead > 0.0 {
            // On a slow line, the fault splits its body. The node retries the first, and the clients of the others leave.
            let writes = [("PUT", 60_000, 30.0), ("POST", 60_000, 1.0), ("PUT", 80_000, 1.0)];
            let (method, length, seconds) = writes[(pause * 1e3) as usize % writes.len()];
            let request = world.clone().request(method, "write", pattern(0, length), seconds);
            world.clients.spawn(sleep(lead - 0.25).then(|()| request));
        }
        sleep(lead).await;
        if mode == Mode::ConnectedBaseline && number + 1 == world.scenario.faults.len() {
            within(LONGEST_TIMEOUT, || total(world, SimulatedNode::tunnels) > 0).await;
        }
        tunnels.push(total(world, SimulatedNode::tunnels));
        began_at.get_or_insert_with(now);
        info!("FAULT {fault:?}");
        let is_survivable = world.scenario.is_survivable;
        let world = world.clone();
        if !is_quiet {
            write(&world);
        }
        faults.spawn(async move {
            world.inject(fault, (pause * 1e3) as usize).await;
            now()
        });
        if is_survivable {
            ended_at = faults.join_next().await.unwrap().unwrap();
        }
        sleep(pause).await;
    }
    ended_at = faults.join_all().await.into_iter().fold(ended_at, f64::max);
    let began_at = began_at.unwrap();
    let duration = ended_at - began_at;
    if is_quiet {
        start_probes();
        ended_at = now();
    }
    let recovery = || failed_at.lock().map(|at| ((at - ended_at).max(0.0) * 10.0).round() / 10.0);
    let is_served =
        within(LONGEST_TIMEOUT, || recovery().iter().all(|took| now() > ended_at + took + STABLE)).await;
    check(4, is_served, format_args!("new work is never served"));
    let has_reconnected = matches!(tunnels[..], [.., before, after] if after > before);
    let failures = std::mem::take(&mut *failures.lock());
    let dials = world.network.state.lock().dials.clone();
    Outcome {
        recovery: recovery(),
        has_reconnected,
        ended_at: duration,
        failures: failures
            .into_iter()
            .map(|failure| Failure { began: failure.began - began_at, ..failure })
            .collect(),
        polls: polls.lock().clone(),
        dials: dials.into_iter().map(|at| at - began_at).filter(|at| *at >= 0.0).collect(),
        tunnels: history.lock().iter().map(|(at, tunnels)| (at - began_at, tunnels.clone())).collect(),
        ..Outcome::default()
    }
}

async fn watch_tunnels(world: Arc<World>, history: Arc<Mutex<TunnelHistory>>) {
    loop {
        let tunnels = world.tunnels();
        if history.lock().last().is_none_or(|(_, last)| *last != tunnels) {
            history.lock().push((now(), tunnels));
        }
        sleep(0.1).await;
    }
}

/// Sends GETs and POSTs in turn, and records those that fail.
async fn load(world: Arc<World>, interval: f64, failures: Arc<Mutex<Vec<Failure>>>) {
    for method in ["GET", "POST"].into_iter().cycle() {
        let request = world.clone().balanced_request(method);
        let failures = failures.clone();
        world.clients.spawn(async move {
            let failure = request.await;
            failures.lock().extend(failure);
        });
        sleep(interval).await;
    }
}

/// Writes that a node retries, and writes whose clients leave.
fn write(world: &Arc<World>) {
    let writes = [
        ("PUT", 10, 30.0),
        ("PUT", 30_000, 30.0),
        ("DELETE", 0, 30.0),
        ("POST", 10, 0.5),
        ("POST", 10, 30.0),
    ];
    for (number, (method, length, seconds)) in writes.into_iter().enumerate() {
        let request = world.clone().request(method, "write", pattern(0, length), seconds);
        world.clients.spawn(sleep(0.05 * number as f64).then(|()| request));
    }
}

/// Records when the last failed request began, and when a datagram was last missing.
async fn probe(world: Arc<World>, failed_at: Arc<Mutex<[f64; 2]>>) {
    loop {
        sleep(1.5).await;
        if !world.has_datagram() {
            failed_at.lock()[1] = now();
        }
        let tunnels = total(&world, SimulatedNode::tunnels);
        check(5, tunnels <= MAX_TUNNELS, format_args!("{tunnels} tunnels"));
        let request = world.clone().request("GET", "probe", Bytes::new(), PROBE_TIMEOUT);
        let failed_at = failed_at.clone();
        let began = now();
        world.clients.spawn(async move {
            if !request.await {
                let last = &mut failed_at.lock()[0];
                *last = last.max(began);
            }
        });
    }
}

/// Ends the sessions and then the agents, after which the nodes must be as they were with these `tasks`.
async fn finish(world: &World, tasks: usize) {
    info!("CALM");
    world.calm.cancel();
    world.clients.close();
    world.clients.wait().await;
    world.stop_agents();
    // The nodes' timeouts start with the agent's last connection, which it may still resume while it shuts down.
    let has_stopped = within(LONGEST_TIMEOUT, || world.network.state.lock().open()[0] == 0).await;
    check(5, has_stopped, format_args!("the agent keeps a connection"));
    let left = || {
        let more_tasks = Handle::current().metrics().num_alive_tasks().saturating_sub(tasks);
        (total(world, SimulatedNode::entries), world.network.state.lock().open(), more_tasks)
    };
    let is_empty = within(LONGEST_TIMEOUT, || left() == (0, [0; 2], 0)).await;
    check(5, is_empty, format_args!("entries, connections and tasks are left: {:?}", left()));
}
