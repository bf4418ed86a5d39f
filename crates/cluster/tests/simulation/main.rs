//! Deterministic simulation of three to ten nodes on a virtual clock. The network partitions, drops, duplicates and
//! reorders, while nodes crash, restart and shut down. The invariants are in `checks`.
//!
//! `CLUSTER_SEEDS` sets the number of runs (500), `CLUSTER_START` the first seed (0), and `CLUSTER_SEED` a single seed
//! to replay.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod chaos;
mod checks;
mod world;

use std::io::Write as _;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use chaos::Chaos;
use piko_cluster::Listing;
use world::{MAX_NODES, World};

/// Duration of the fault phase and of the quiet phase after it, in milliseconds.
const FAULTS: u64 = 60_000;
const QUIET: u64 = 20_000;
/// The simulation's time step.
const STEP: u64 = 20;
/// Interval between invariant checks.
const CHECK_INTERVAL: u64 = 500;

/// Runs one seed. The error names the violated invariant and the time.
fn run(seed: u64) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(seed);
    // Small clusters run ten times as fast, and expose bugs that redundant paths hide in large ones.
    let nodes = if rng.random_bool(0.05) { MAX_NODES } else { rng.random_range(3..=5) };
    let mut world = World::new(nodes, rng);
    let mut chaos = Chaos::default();
    for now in (0..FAULTS + QUIET).step_by(STEP as usize) {
        if now == FAULTS {
            world.heal();
        } else if now < FAULTS {
            chaos.step(&mut world);
        }
        world.step(STEP);
        if now.is_multiple_of(CHECK_INTERVAL) {
            checks::invariants(&mut world).map_err(|failure| format!("at {now} ms: {failure}"))?;
        }
    }
    checks::converged(&world).map_err(|failure| format!("after the quiet phase: {failure}"))
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|n| n.parse().ok())
}

#[test]
fn invariants_hold_under_random_faults() {
    let seeds: Vec<u64> = match number("CLUSTER_SEED") {
        Some(seed) => vec![seed],
        None => {
            let start = number("CLUSTER_START").unwrap_or(0);
            (start..start + number("CLUSTER_SEEDS").unwrap_or(500)).collect()
        }
    };
    // Run one simulation per core.
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut failed_seeds = Vec::new();
        while let Some(seed) = seeds.get(next.fetch_add(1, Relaxed)) {
            // A panic prints its own message, but not the seed.
            let ran = catch_unwind(|| run(*seed)).unwrap_or_else(|_| Err("it panicked".to_owned()));
            if let Err(what) = ran {
                // Bypass output capture, which would lose the seed if a long run is interrupted.
                let _ = writeln!(std::io::stderr(), "CLUSTER_SEED={seed}: {what}");
                failed_seeds.push(*seed);
            }
        }
        failed_seeds
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let failed_seeds: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(worker)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(failed_seeds.is_empty(), "seeds that fail: {failed_seeds:?}");
}

/// With an older epoch than its predecessor, a node's messages look out of date until it advances the epoch.
#[test]
fn node_rejoins_after_its_clock_is_set_back() {
    for seed in 0..20 {
        let mut world = World::new(MAX_NODES, StdRng::seed_from_u64(seed));
        let pass = |world: &mut World, time: u64| {
            for _ in (0..time).step_by(STEP as usize) {
                world.step(STEP);
            }
        };
        let listed = Listing { upstreams: 1, ..Listing::default() };
        pass(&mut world, QUIET);
        world.set(3, chaos::endpoint(0), listed);
        let epoch = world.processes[3].as_ref().unwrap().epoch();
        world.end(3, false);
        // It restarts either before any peer has noticed or after all have.
        pass(&mut world, if seed % 2 == 0 { 0 } else { QUIET });
        world.start_at(3, epoch - 5);
        world.set(3, chaos::endpoint(1), listed);
        pass(&mut world, QUIET);
        checks::converged(&world).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

/// The relay's links are only available by polling, and two responses in a row may be truncated.
#[test]
fn relay_path_survives_packet_loss_and_truncated_responses() {
    for seed in 0..20 {
        let mut world = World::new(3, StdRng::seed_from_u64(seed));
        for _ in (0..QUIET).step_by(STEP as usize) {
            world.step(STEP);
        }
        world.udp_blocked = [[true; MAX_NODES]; MAX_NODES];
        world.partitioned[0][1] = true;
        world.partitioned[1][0] = true;
        for now in (0..FAULTS).step_by(STEP as usize) {
            world.step(STEP);
            checks::invariants(&mut world)
                .unwrap_or_else(|failure| panic!("seed {seed}, {now} ms: {failure}"));
        }
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let trace = || {
        let mut world = World::new(MAX_NODES, StdRng::seed_from_u64(7));
        let mut chaos = Chaos::default();
        for _ in 0..1_000 {
            chaos.step(&mut world);
            world.step(STEP);
        }
        world.delivered()
    };
    let first = trace();
    assert!(first > 1_000, "only {first} messages were delivered");
    assert_eq!(first, trace());
}
