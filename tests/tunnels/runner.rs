//! The child processes that run the simulations, since some sources of randomness are process-wide.

use std::process::Command;

use crate::run::{self, Mode, Outcome};
use crate::scenario::Scenario;

/// The variable that makes the test binary run one simulation.
const RUN: &str = "SIMULATED_RUN";

pub(crate) struct Runner(tempfile::TempDir);

impl Runner {
    pub(crate) fn new() -> Runner {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tunnels/deterministic.c");
        let flags = ["-shared", "-fPIC", "-Wall", "-Werror", "-o", "deterministic.so", source];
        assert!(Command::new("cc").args(flags).current_dir(&dir).status().unwrap().success());
        Runner(dir)
    }

    /// Runs a scenario. `entropy` decides all that is random in the agents and nodes, such as the jitter of a backoff.
    pub(crate) fn run(&self, scenario: &Scenario, mode: Mode, entropy: u64) -> Outcome {
        let clock = tempfile::NamedTempFile::new_in(&self.0).unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "every_seed_obeys_the_rules", "--nocapture", "--test-threads=1"])
            .current_dir(&self.0)
            .env("LD_PRELOAD", "./deterministic.so")
            .env("SIMULATED_CLOCK", clock.path())
            .env("SIMULATED_ENTROPY", entropy.to_string())
            .env(RUN, serde_json::json!([scenario, mode]).to_string())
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
}

/// In a child process, runs its simulation and prints the outcome. Returns whether this is one.
pub(crate) fn run_if_child() -> bool {
    let Ok(arguments) = std::env::var(RUN) else { return false };
    let (scenario, mode) = serde_json::from_str(&arguments).unwrap();
    println!("\n{}", serde_json::json!(run::run(scenario, mode)));
    true
}
