//! Sets `cfg(aws_lc)` if the crate should use AWS-LC. piko-auth shares this script.
//!
//! By default, AWS-LC seeds from CPU jitter, and aborts the process if the timer is too coarse for that.
//! `.cargo/config.toml` selects the operating system's source instead, but `cargo install --git` ignores that file. A build
//! that lacks the setting therefore uses ring.

#![allow(clippy::print_stdout, reason = "Cargo reads its instructions from there")]

use std::env::{var, var_os};

const NO_JITTER: &str = "AWS_LC_SYS_NO_JITTER_ENTROPY";

fn main() {
    println!("cargo::rustc-check-cfg=cfg(aws_lc)");
    println!("cargo::rerun-if-env-changed={NO_JITTER}");
    let is_requested = var_os("CARGO_FEATURE_AWS_LC_RS").is_some();
    let is_without_jitter = var(NO_JITTER).is_ok_and(|value| is_true(&value));
    if is_requested && is_without_jitter {
        println!("cargo::rustc-cfg=aws_lc");
    }
}

/// Whether aws-lc-sys reads this value of an environment variable as true.
fn is_true(value: &str) -> bool {
    ["1", "true", "yes", "y", "on"].contains(&value.to_lowercase().as_str())
}
