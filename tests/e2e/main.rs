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
mod tokens;
mod tunnels;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The program under test: the one that `PIKO` names, or else this build.
fn piko() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| match std::env::var_os("PIKO") {
        // Absolute, since some tests run it in another directory.
        Some(path) if !path.is_empty() => {
            std::fs::canonicalize(&path).unwrap_or_else(|e| panic!("PIKO={}: {e}", path.display()))
        }
        _ => env!("CARGO_BIN_EXE_piko").into(),
    });
    &PROGRAM
}
