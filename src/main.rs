//! The `piko` binary. The subcommands are in `commands`.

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

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Flushes the log on exit, including on a panic.
    let _flush = log::Flush;
    commands::run(std::env::args_os())
}
