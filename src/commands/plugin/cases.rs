//! The `piko plugin test` command: test cases from a YAML file.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use piko_plugin_host::{Builtin, Host, Isolation, PluginConfig, PluginError, SecretConfig};
use piko_telemetry::log::LogConfig;
use piko_units::{ByteSize, HumanDuration};
use serde::Deserialize;
use serde_yaml::Value;

use super::case::Case;
use super::harness::Harness;
use super::harness::input::Time;
use super::harness::mocks::{Backends, MockDirectory};
use super::harness::scenario::{Scenario, Verdict};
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
    #[serde(default)]
    backends: Backends,
    #[serde(default)]
    secrets: BTreeMap<String, String>,
    /// Paths are relative to the cases file.
    #[serde(default)]
    files: BTreeMap<String, PathBuf>,
    max_body: Option<ByteSize>,
    memory: Option<ByteSize>,
    /// The `timeout` on the node. A case that would miss it gets a warning.
    timeout: Option<HumanDuration>,
    now: Option<Time>,
    cases: Vec<Case>,
}

impl Cases {
    /// `dir` is the directory of the cases file.
    fn harness(&self, dir: &Path) -> anyhow::Result<Harness> {
        let path = match Builtin::find(&self.plugin) {
            Ok(None) => dir.join(&self.plugin),
            _ => self.plugin.clone(),
        };
        let mut plugin = PluginConfig::new("plugin", path);
        plugin.config = self.config.clone();
        plugin.files = self.files.iter().map(|(name, path)| (name.clone(), dir.join(path))).collect();
        for (name, text) in &self.secrets {
            let secret = SecretConfig { value: Some(text.clone().into()), ..SecretConfig::default() };
            plugin.secrets.insert(name.clone(), secret);
        }
        if let Some(max_body) = &self.max_body {
            plugin.max_body.0 = max_body.0;
        }
        if let Some(memory) = &self.memory {
            plugin.memory.0 = memory.0;
        }
        plugin.timeout = self.timeout.unwrap_or(plugin.timeout);
        let others = self.cases.iter().flat_map(|case| case.backends.keys().cloned()).collect();
        Harness::with(plugin, MockDirectory::new(self.live.clone(), self.backends.clone(), others), self.now)
    }
}

/// Run a plugin against the test cases in a file.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin test cases.yaml")]
pub(crate) struct Args {
    /// YAML file with `plugin`, `config` and `cases`; `piko plugin new` creates one.
    file: PathBuf,
    /// Run the cases this many times, and show how the plugin's memory grows.
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
}

/// Exits with 0 if all cases pass, 1 if any fails, and 78 if the file or the plugin is invalid.
pub(super) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let path = args.file.as_path();
    // Only log plugin failures.
    crate::log::init(&LogConfig { level: "warn".into(), ..LogConfig::default() }, true);
    let invalid = |why: &dyn Display| BadConfig(format!("{}: {why}", path.display()));
    // Applies the input limits. The typed parse below keeps line numbers in its errors.
    piko_config::text::read_yaml(path)?;
    let text = piko_units::file::read_text(path).map_err(|e| invalid(&e))?;
    let file: Cases = serde_yaml::from_str(&text).map_err(|e| invalid(&e))?;
    let mut scenarios = Vec::new();
    for (at, case) in file.cases.iter().enumerate() {
        scenarios.push(case.scenario().map_err(|e| invalid(&format!("cases[{at}]: {e:#}")))?);
    }
    let harness = file.harness(path.parent().unwrap_or(Path::new(""))).map_err(|e| invalid(&e))?;
    // All cases share one host, so `kv` state carries over between them, as it does on a node.
    let host = harness.host(Isolation::Pooled, 1).await.map_err(|e| invalid(&e))?;
    let mut out = Printer;
    let (mut failed, timeout) = (0, file.timeout.unwrap_or(PluginConfig::new("", "").timeout).get());
    for (case, scenario) in file.cases.iter().zip(scenarios) {
        harness.prepare(case.now, case.backends.clone());
        let mismatches = case.compare(&harness.run(&host, scenario).await);
        let name = case.name();
        writeln!(out, "{:<4} {name}", if mismatches.is_empty() { "ok" } else { "FAIL" })?;
        for line in &mismatches {
            writeln!(out, "       {line}")?;
        }
        let needed = host.take_needed_timeout();
        if needed >= timeout {
            let advice = "raise `timeout` on the node and in this file";
            writeln!(
                out,
                "       warning: needs a timeout of {needed:.0?}, more than {timeout:?}; {advice}"
            )?;
        }
        failed += usize::from(!mismatches.is_empty());
    }
    writeln!(out, "{} of {} as expected", file.cases.len() - failed, file.cases.len())?;
    if failed == 0 && args.repeat > 1 {
        repeat(&file.cases, &harness, &host, args.repeat).await?;
    }
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the rounds after the first. Only failures of the plugin count, since its state may change other results.
async fn repeat(cases: &[Case], harness: &Harness, host: &Host, rounds: u32) -> anyhow::Result<()> {
    let first = memory_kib(host)?;
    // The peak, because replacing an instance would hide a leak.
    let mut peak = first;
    writeln!(Printer, "peak memory after round 1: {peak} KiB")?;
    for round in 2..=rounds {
        for case in cases {
            let scenario = case.scenario()?;
            if matches!(scenario, Scenario::Unload) {
                continue;
            }
            harness.prepare(case.now, case.backends.clone());
            let report = harness.run(host, scenario).await;
            let has_failed = matches!(report.verdict, Verdict::Failed(PluginError::Failed));
            ensure!(
                !has_failed || case.compare(&report).is_empty(),
                "{}: the plugin failed in round {round}, after a peak of {peak} KiB",
                case.name()
            );
            peak = peak.max(memory_kib(host)?);
        }
        if round.is_power_of_two() || round == rounds {
            writeln!(Printer, "peak memory after round {round}: {peak} KiB")?;
        }
    }
    Ok(writeln!(Printer, "memory grew by {} KiB in {rounds} rounds", peak - first)?)
}

fn memory_kib(host: &Host) -> anyhow::Result<u64> {
    let status = serde_json::to_value(host.status())?;
    Ok(status[0]["memory_bytes"].as_u64().context("the plugin's memory is unknown")? >> 10)
}
