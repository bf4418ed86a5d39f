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

use piko_test_support::program::run;

/// The program under test: the one that `PIKO` names, or else this build.
fn piko() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        let program: PathBuf = match std::env::var_os("PIKO") {
            // Absolute, since some tests run it in another directory.
            Some(path) if !path.is_empty() => {
                std::fs::canonicalize(&path).unwrap_or_else(|e| panic!("PIKO={}: {e}", path.display()))
            }
            _ => env!("CARGO_BIN_EXE_piko").into(),
        };
        // Some tests open more connections than the 1,024 of a login shell.
        piko_net::fd_limit::raise();
        compile_plugins(&program);
        program
    });
    &PROGRAM
}

/// Fills the plugin cache. A debug build compiles each for seconds, which would count against the tests' timeouts.
fn compile_plugins(program: &Path) {
    for directory in ["plugins/dist", "tests/plugins"] {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory).read_dir().unwrap();
        for path in
            files.map(|file| file.unwrap().path()).filter(|path| path.extension() == Some("wasm".as_ref()))
        {
            let output = run(program, &["plugin", "check", path.to_str().unwrap()]);
            assert!(output.status.success(), "{output:?}");
        }
    }
}
