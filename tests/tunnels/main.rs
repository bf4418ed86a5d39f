//! Real agents and nodes on a simulated clock and network, checked against the rules of tunnels in
//! `docs/internals/architecture.md`.
//!
//! `TUNNEL_SEEDS` is a number of seeds, or a range such as `17..18`. A seed always takes the same course. With
//! `TUNNEL_LOG=debug`, or any other log filter, a failure prints its whole trace.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test may panic and print")]

mod cases;
mod clients;
mod network;
mod run;
mod runner;
mod scenario;
mod service;
mod trace;
mod world;

use std::io::Write as _;

use parking_lot::Mutex;
use run::Mode;
use runner::Runner;
use scenario::{Scenario, Signal};

const SEEDS: u64 = 200;
/// Later seeds that have found a fault.
const REGRESSIONS: &[u64] = &[410, 995, 1042, 1602, 2224, 2591, 2838, 3424, 5052, 6696, 8701];
/// Later seeds that rule 6 is always checked with, because they have found a fault.
const RESTART_REGRESSIONS: &[u64] = &[496, 1042, 3424];
/// By how many seconds keeping sessions may delay new work.
const MAX_DELAY: f64 = 5.0;
/// The seconds in which a node closes a silent connection that has requests. Behind a connection limit, a session may
/// hold the last one that long. After earlier faults or beside a standby, only one of the two runs may meet the silence.
const DETECTION: f64 = 7.0;
/// Without sessions, the time to recover still depends on the jitter of the agent's backoff, which this many runs cover.
const BASELINES: u64 = 40;
/// Each seed of rule 6 takes longer, so there is one for this many of the others.
const SEEDS_PER_RESTART: usize = 4;
/// By how many seconds a graceful stop may recover later than a kill. The requests that measure it are 0.2 s apart.
const MAX_RESTART_DELAY: f64 = 0.5;

/// The results of the comparisons for rule 4, in seconds.
#[derive(Default)]
struct Differences {
    /// How much later requests were served than in the first run without sessions.
    from_first_baseline: Vec<f64>,
    /// The number of seeds that needed further runs without sessions.
    repeated: usize,
}

/// Checks rules 1 to 5.
fn check_seed(runner: &Runner, seed: u64, differences: &Mutex<Differences>) -> Result<(), String> {
    let scenario = Scenario::new(seed);
    let outcome = runner.run(&scenario, Mode::KeepsSessions, seed);
    let failure = |violation| Err(format!("seed {seed}: {violation}\n{scenario:?}\n{}", outcome.trace));
    if let Some(violation) = outcome.violation.clone() {
        return failure(violation);
    }
    let recovery = outcome.recovery;
    let first = runner.run(&scenario, Mode::Baseline, seed).recovery;
    differences.lock().from_first_baseline.push(recovery[0] - first[0]);

    let allowed = MAX_DELAY + if scenario.limit.is_some() { DETECTION } else { 0.0 };
    let floor = if scenario.faults.len() > 1 || scenario.has_standby { DETECTION } else { 0.0 };
    let is_late = |slowest: [f64; 2]| (0..2).any(|kind| recovery[kind] > slowest[kind] + allowed);
    let mut slowest = first.map(|seconds| seconds.max(floor));
    differences.lock().repeated += usize::from(is_late(slowest));
    // A baseline that reconnects later has no tunnel for the last fault to break, and so escapes it.
    let modes = [Some(Mode::Baseline), outcome.has_reconnected.then_some(Mode::ConnectedBaseline)];
    let baselines =
        (0..BASELINES).flat_map(|jitter| modes.into_iter().flatten().map(move |mode| (mode, jitter)));
    let mut baselines = baselines.skip(1);
    while is_late(slowest) {
        let Some((mode, jitter)) = baselines.next() else {
            return failure(format!(
                "rule 4: requests and flows are served after {recovery:?} s; without sessions, {slowest:?} s"
            ));
        };
        let baseline = runner.run(&scenario, mode, seed + jitter).recovery;
        slowest = [0, 1].map(|kind| baseline[kind].max(slowest[kind]));
    }
    Ok(())
}

/// Checks rule 6, by running the same seed with SIGTERM and with a kill.
fn check_restart(runner: &Runner, seed: u64) -> Result<(), String> {
    let scenario = Scenario::restart(seed, Signal::Term);
    let outcome = runner.run(&scenario, Mode::KeepsSessions, seed);
    let failure = |violation| Err(format!("seed {seed}: {violation}\n{scenario:?}\n{}", outcome.trace));
    if let Some(violation) = outcome.violation.clone() {
        return failure(violation);
    }
    let outage = outcome.outage();
    let crash = Scenario::restart(seed, Signal::Kill);
    let mut jitters = 0..BASELINES;
    let mut slowest = 0.0;
    while outage > slowest + MAX_RESTART_DELAY {
        let Some(jitter) = jitters.next() else {
            return failure(format!(
                "rule 6: requests fail for {outage:.1} s after the start; after a kill, {slowest:.1} s"
            ));
        };
        slowest = runner.run(&crash, Mode::KeepsSessions, seed + jitter).outage().max(slowest);
    }
    Ok(())
}

fn seeds() -> impl Iterator<Item = u64> {
    let Ok(text) = std::env::var("TUNNEL_SEEDS") else { return (0..SEEDS).chain(REGRESSIONS.to_vec()) };
    let (start, end) = text.split_once("..").unwrap_or(("0", &text));
    let [start, end] =
        [start, end].map(|number| number.parse().expect("TUNNEL_SEEDS is a number or FIRST..END"));
    assert!(start < end, "TUNNEL_SEEDS selects no seed");
    (start..end).chain(Vec::new())
}

/// Checks the seeds on all cores, and prints each failure.
fn check_all(seeds: impl Iterator<Item = u64> + Send, check: impl Fn(u64) -> Result<(), String> + Sync) {
    let seeds = Mutex::new(seeds);
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                for seed in std::iter::from_fn(|| seeds.lock().next()) {
                    if let Err(failure) = check(seed) {
                        println!("{failure}");
                        failed.lock().push(seed);
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner(), [0; 0], "these seeds failed");
}

#[test]
fn every_seed_obeys_the_rules() {
    if runner::run_if_child() {
        return;
    }
    let runner = Runner::new();
    let differences = Mutex::default();
    check_all(seeds(), |seed| check_seed(&runner, seed, &differences));
    let Differences { from_first_baseline: mut all, repeated } = differences.into_inner();
    all.sort_by(f64::total_cmp);
    let at = |fraction: f64| all[(fraction * (all.len() - 1) as f64) as usize];
    // The test harness would hide `println!` from a test that passes.
    writeln!(
        std::io::stdout(),
        "rule 4: with sessions, requests recover a median of {:+.1} s later than without (p10 {:+.1} s, p90 {:+.1} s); \
         {repeated} of {} seeds needed more than one baseline",
        at(0.5),
        at(0.1),
        at(0.9),
        all.len()
    )
    .unwrap();
}

#[test]
fn a_graceful_stop_recovers_no_later_than_a_crash() {
    let runner = Runner::new();
    let seeds = seeds().step_by(SEEDS_PER_RESTART).chain(RESTART_REGRESSIONS.iter().copied());
    check_all(seeds, |seed| check_restart(&runner, seed));
}

#[test]
fn a_seed_always_takes_the_same_course() {
    let runner = Runner::new();
    for seed in 0..3 {
        let [first, second] =
            [(); 2].map(|()| runner.run(&Scenario::new(seed), Mode::KeepsSessions, seed).trace);
        assert!(first.contains("connected") && first == second, "{first}\n{second}");
    }
}
