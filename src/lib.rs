//! The command line of the `piko` binary, with the subcommands in `commands`. It has no stable API.
//!
//! Cargo starts a library as soon as its dependencies are type-checked, and a binary only when their machine code is
//! complete. As a library, this crate compiles beside `piko-gateway`, except in `make piko`, which saves memory
//! instead.

#![cfg_attr(
    not(feature = "server"),
    allow(dead_code, reason = "server commands share these modules, and the full build lints them")
)]

mod color;
mod commands;
mod json;
mod log;
mod memory;
mod signal;
mod traces;

use std::process::ExitCode;

/// Runs the command in the arguments of this process.
pub fn run() -> ExitCode {
    // This guard flushes the log on exit, including on a panic.
    let _flush = log::Flush;
    // The Kubernetes client uses the process's default TLS provider. Installing one fails only if there already is one.
    let _ = std::sync::Arc::unwrap_or_clone(piko_net::tls::provider()).install_default();

    commands::run(std::env::args_os())
}
