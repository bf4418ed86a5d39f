//! The `piko plugin test` command: test cases from a YAML file.

use std::fmt::Display;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use piko_plugin_host::{Builtin, Isolation};
use piko_telemetry::log::LogConfig;
use serde::Deserialize;
use serde_yaml::Value;

use super::case::Case;
use super::harness::Harness;
use crate::commands::support::exit::BadConfig;
use crate::commands::support::process::Printer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cases {
    /// Path of the component, relative to the cases file, or `builtin:NAME`.
    plugin: PathBuf,
    #[serde(default)]
    config: Value,
    /// Endpoints that have an upstream.
    #[serde(default)]
    live: Vec<String>,
    cases: Vec<Case>,
}

/// Run a plugin against the test cases in a file.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin test cases.yaml")]
pub(crate) struct Args {
    /// YAML file with `plugin`, `config` and `cases`; `piko plugin new` creates one.
    pub(super) file: PathBuf,
}

/// Exits with 0 if all cases pass, 1 if any fails, and 78 if the file or the plugin is invalid.
pub(super) async fn run(path: &Path) -> anyhow::Result<ExitCode> {
    // Only log plugin failures.
    crate::log::init(&LogConfig { level: "warn".into(), ..LogConfig::default() }, true);
    let invalid = |why: &dyn Display| BadConfig(format!("{}: {why}", path.display()));
    // Applies the input limits. The typed parse below keeps line numbers in its errors.
    piko_config::text::read_yaml(path)?;
    let text = piko_units::file::read_text(path).map_err(|e| invalid(&e))?;
    let file: Cases = serde_yaml::from_str(&text).map_err(|e| invalid(&e))?;
    let mut requests = Vec::new();
    for (at, case) in file.cases.iter().enumerate() {
        let checked = case.head().and_then(|head| case.check().map(|()| head));
        requests.push(checked.map_err(|e| invalid(&format!("cases[{at}]: {e:#}")))?);
    }
    let plugin = match Builtin::find(&file.plugin) {
        Ok(None) => path.parent().unwrap_or(Path::new("")).join(&file.plugin),
        _ => file.plugin,
    };
    let harness = Harness { file: plugin, config: file.config, live: file.live };
    // All cases share one host, so `kv` state carries over between them, as it does on a node.
    let host = harness.host(Isolation::Pooled, 1).await.map_err(|e| invalid(&e))?;
    let chain = host.current();
    let mut out = Printer;
    let mut failed = 0;
    for (case, head) in file.cases.iter().zip(requests) {
        let mismatches = case.compare(&chain, head).await;
        let name = case.name();
        writeln!(out, "{:<4} {name}", if mismatches.is_empty() { "ok" } else { "FAIL" })?;
        for line in &mismatches {
            writeln!(out, "       {line}")?;
        }
        failed += usize::from(!mismatches.is_empty());
    }
    writeln!(out, "{} of {} as expected", file.cases.len() - failed, file.cases.len())?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
