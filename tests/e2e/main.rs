//! End-to-end tests: the real program, real processes, real sockets.
//!
//! One folder per subject.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod access;
mod admin;
mod agent;
mod certificates;
mod cli;
mod cluster;
mod dynamic;
mod limits;
mod observability;
mod plugins;
mod policies;
mod proxy;
mod tunnels;

use std::path::Path;

/// The program under test.
fn piko() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_piko"))
}
