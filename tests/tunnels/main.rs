//! Real agents and nodes on a simulated clock and network, checked against the rules of tunnels in
//! `docs/internals/architecture.md`.
//!
//! `TUNNEL_SEEDS` is a number of seeds, or a range such as `17..18`. A seed always takes the same course. With
//! `TUNNEL_LOG=debug`, or any other log filter, a failure prints its whole trace.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test may panic and print")]

mod clients;
mod network;
mod run;
mod scenario;
mod service;
mod trace;
mod world;

use std::process::Command;
use std::sync::Mutex;

use run::{Mode, Outcome};
use scenario::Scenario;

const SEEDS: u64 = 200;
/// Later seeds that have found a fault.
const REGRESSIONS: &[u64] = &[1042, 1602, 2591, 2838, 3424, 5052, 6696, 8701];
/// By how many seconds keeping sessions may delay new work.
const MAX_DELAY: f64 = 5.0;
/// The seconds in which a node closes a silent connection that has requests. Behind a connection limit, a session may
/// hold the last one that long. After earlier faults or beside a standby, only one of the two runs may meet the silence.
const DETECTION: f64 = 7.0;
/// Without sessions, the time to recover still depends on the jitter of the agent's backoff, which this many runs cover.
const BASELINES: u64 = 40;

/// Runs each simulation in a process of its own, since some sources of randomness are process-wide.
struct Runner(tempfile::TempDir);

impl Runner {
    fn new() -> Runner {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tunnels/deterministic.c");
        let flags = ["-shared", "-fPIC", "-Wall", "-Werror", "-o", "deterministic.so", source];
        assert!(Command::new("cc").args(flags).current_dir(&dir).status().unwrap().success());
        Runner(dir)
    }

    fn run(&self, seed: u64, mode: Mode, jitter: u64) -> Outcome {
        let clock = tempfile::NamedTempFile::new_in(&self.0).unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "every_seed_obeys_the_rules", "--nocapture", "--test-threads=1"])
            .current_dir(&self.0)
            .env("LD_PRELOAD", "./deterministic.so")
            .env("SIMULATED_CLOCK", clock.path())
            .env("SIMULATED_ENTROPY", (seed + jitter).to_string())
            .env("SIMULATED_RUN", serde_json::json!([seed, mode]).to_string())
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        match printed.lines().find_map(|line| serde_json::from_str(line).ok()) {
            Some(outcome) if output.stderr.is_empty() => outcome,
            _ => Outcome {
                violation: Some(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr))),
                ..Outcome::default()
            },
        }
    }

    fn failure(&self, seed: u64) -> Option<String> {
        let Outcome { violation, recovery, has_reconnected, trace } = self.run(seed, Mode::KeepsSessions, 0);
        let violation = violation.or_else(|| {
            let Scenario { limit, faults, has_standby, .. } = Scenario::new(seed);
            let allowed = MAX_DELAY + if limit.is_some() { DETECTION } else { 0.0 };
            let floor = if faults.len() > 1 || has_standby { DETECTION } else { 0.0 };
            // A baseline that reconnects later has no tunnel for the last fault to break, and so escapes it.
            let modes = [Some(Mode::Baseline), has_reconnected.then_some(Mode::ConnectedBaseline)];
            let mut baselines =
                (0..BASELINES).flat_map(|jitter| modes.into_iter().flatten().map(move |mode| (mode, jitter)));
            let mut slowest = [floor; 2];
            while (0..2).any(|kind| recovery[kind] > slowest[kind] + allowed) {
                let Some((mode, jitter)) = baselines.next() else {
                    return Some(format!("rule 4: requests and flows are served after {recovery:?} s; without sessions, {slowest:?} s"));
                };
                let baseline = self.run(seed, mode, jitter).recovery;
                slowest = [0, 1].map(|kind| baseline[kind].max(slowest[kind]));
            }
            None
        })?;
        Some(format!("seed {seed}: {violation}\n{:?}\n{trace}", Scenario::new(seed)))
    }
}

fn seeds() -> impl Iterator<Item = u64> {
    let Ok(text) = std::env::var("TUNNEL_SEEDS") else { return (0..SEEDS).chain(REGRESSIONS.to_vec()) };
    let (start, end) = text.split_once("..").unwrap_or(("0", &text));
    let [start, end] =
        [start, end].map(|number| number.parse().expect("TUNNEL_SEEDS is a number or FIRST..END"));
    assert!(start < end, "TUNNEL_SEEDS selects no seed");
    (start..end).chain(Vec::new())
}

#[test]
fn every_seed_obeys_the_rules() {
    if let Ok(arguments) = std::env::var("SIMULATED_RUN") {
        let (seed, mode) = serde_json::from_str(&arguments).unwrap();
        return println!("\n{}", serde_json::json!(run::run(Scenario::new(seed), mode)));
    }
    let (runner, seeds, failed) = (Runner::new(), Mutex::new(seeds()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
                    if let Some(failure) = runner.failure(seed) {
                        println!("{failure}");
                        failed.lock().unwrap().push(seed);
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner().unwrap(), [0; 0], "these seeds failed");
}

#[test]
fn a_seed_always_takes_the_same_course() {
    let runner = Runner::new();
    for seed in 0..3 {
        let [first, second] = [(); 2].map(|()| runner.run(seed, Mode::KeepsSessions, 0).trace);
        assert!(first.contains("connected") && first == second, "{first}\n{second}");
    }
}
