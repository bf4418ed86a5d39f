//! Generator and staleness check for `docs/reference/{cli,configuration,errors,metrics}.md` and `config/*.yaml`.
//!
//! Each test compares a file with what the code generates. `make docs` sets `UPDATE_DOCS`, which writes the files instead.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod cli;
mod configuration;
mod errors;
mod markdown;
mod metrics;

use std::fs;
use std::path::Path;
use std::process::Command;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Runs `piko` with an empty environment and returns its standard output.
fn piko(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_piko")).env_clear().args(args).output().unwrap();
    assert!(output.status.success(), "piko {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn check(file: &str, generated: &str) {
    let path = root().join(file);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, generated).unwrap();
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|text| text == generated),
        "{file} is stale; run `make docs`"
    );
}

#[test]
fn cli_reference_is_current() {
    check("docs/reference/cli.md", &cli::page().finish());
}

#[test]
fn configuration_reference_is_current() {
    check("docs/reference/configuration.md", &configuration::page().finish());
}

#[test]
fn error_reference_is_current() {
    check("docs/reference/errors.md", &errors::page().finish());
}

#[test]
fn metric_reference_is_current() {
    check("docs/reference/metrics.md", &metrics::page().finish());
}

#[test]
fn default_configuration_files_are_current() {
    for (kind, _) in configuration::KINDS {
        // The sample starts with a listener. The printed defaults must expose nothing.
        let listener = "listeners:\n  - endpoint_id: my-endpoint\n    addr: localhost:4000\n    protocol: http  # or tcp, udp\n";
        let sample =
            piko(&["config", "print", kind]).replacen("\nlisteners: []\n", &format!("\n{listener}"), 1);
        check(&format!("config/{kind}.yaml"), &sample);
    }
}
