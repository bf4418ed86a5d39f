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
use super::harness::authenticate::PLUGIN_NAME;
use super::harness::headers;
use super::harness::input::Time;
use super::harness::mocks::{Backends, MockDirectory};
use super::harness::node::NodeHarness;
use super::harness::scenario::{Scenario, Verdict};
use super::local;
use crate::commands::support::exit::BadConfig;
use crate::commands::support::process::{Printer, error_chain};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cases {
    /// Path of the component, relative to the cases file, or `builtin:NAME`.
    plugin: Option<PathBuf>,
    /// A node's file, relative to the cases file, whose policies and plugins take part.
    node: Option<PathBuf>,
    #[serde(default)]
    config: Value,
    /// Endpoints that have an upstream.
    live: Option<Vec<String>>,
    /// The IDs of the agents of an endpoint, if it has others than the default one.
    #[serde(default)]
    upstreams: BTreeMap<String, Vec<String>>,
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
    fn component(&self, dir: &Path) -> Option<PathBuf> {
        let path = self.plugin.as_ref()?;
        Some(if let Ok(None) = Builtin::find(path) { dir.join(path) } else { path.clone() })
    }

    /// Sets the plugin's keys that the file has.
    fn configure(&self, plugin: &mut PluginConfig, dir: &Path) {
        if !self.config.is_null() {
            plugin.config = self.config.clone();
        }
        plugin.files.extend(self.files.iter().map(|(name, path)| (name.clone(), dir.join(path))));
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
    }

    fn mocks(&self) -> MockDirectory {
        let others = self.cases.iter().flat_map(|case| case.backends.keys().cloned()).collect();
        MockDirectory::new(self.live.clone().unwrap_or_default(), self.backends.clone(), others)
            .with_upstreams(self.upstreams.clone())
    }

    fn harness(&self, dir: &Path) -> anyhow::Result<Harness> {
        let mut plugin =
            PluginConfig::new(PLUGIN_NAME, self.component(dir).context("missing field `plugin`")?);
        self.configure(&mut plugin, dir);
        Harness::with(plugin, self.mocks(), self.now)
    }

    async fn node_harness(&self, dir: &Path, node: &Path) -> anyhow::Result<NodeHarness> {
        ensure!(self.now.is_none(), "now does not apply with node");
        ensure!(self.upstreams.is_empty(), "upstreams does not apply with node");
        for (at, case) in self.cases.iter().enumerate() {
            case.check_for_node().with_context(|| format!("cases[{at}]"))?;
        }
        let mut config = local::config::read(&dir.join(node))?;
        if let Some(path) = self.component(dir) {
            self.configure(local::config::substitute(&mut config, &path)?, dir);
        } else {
            let has_keys = !self.config.is_null() || !self.secrets.is_empty() || !self.files.is_empty();
            let has_limits = self.max_body.is_some() || self.memory.is_some() || self.timeout.is_some();
            ensure!(
                !has_keys && !has_limits,
                "config, secrets, files and limits need plugin, to which they apply"
            );
        }
        let mut named = local::config::endpoints(&config);
        named.extend(self.cases.iter().flat_map(Case::endpoints));
        let live = self.live.clone().unwrap_or_else(|| Vec::from_iter(named));
        NodeHarness::start(config, live, self.mocks()).await.with_context(|| node.display().to_string())
    }
}

/// Run a plugin against the test cases in a file.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin test cases.yaml")]
pub(crate) struct Args {
    /// YAML file with `plugin`, `config` and `cases`, or a project directory with a cases.yaml.
    #[arg(default_value = ".")]
    file: PathBuf,
    /// Run the cases this many times, and show how the plugin's memory grows.
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
}

/// Exits with 0 if all cases pass, 1 if any fails, and 78 if the file or the plugin is invalid.
pub(super) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let path = &if args.file.is_dir() { args.file.join("cases.yaml") } else { args.file.clone() };
    // Only log plugin failures.
    crate::log::init(&LogConfig { level: "warn".into(), ..LogConfig::default() }, true);
    let invalid = |why: &dyn Display| BadConfig(format!("{}: {why}", path.display()));
    // Applies the input limits. The typed parse below keeps line numbers in its errors.
    piko_config::text::read_yaml(path)?;
    let text = piko_units::file::read_text(path).map_err(|e| invalid(&e))?;
    let file: Cases = headers::parse(&text).map_err(|e| invalid(&e))?;
    let mut scenarios = Vec::new();
    for (at, case) in file.cases.iter().enumerate() {
        scenarios.push(case.scenario().map_err(|e| invalid(&format!("cases[{at}]: {e:#}")))?);
    }
    let dir = path.parent().unwrap_or(Path::new(""));
    if let Some(node) = &file.node {
        if args.repeat > 1 {
            return Err(invalid(&"--repeat does not apply with node").into());
        }
        let harness = file.node_harness(dir, node).await.map_err(|e| invalid(&error_chain(&e)))?;
        return run_on_node(&file.cases, scenarios, harness).await;
    }
    let harness = file.harness(dir).map_err(|e| invalid(&e))?;
    // All cases share one host, so `kv` state carries over between them, as it does on a node.
    let host = harness.host(Isolation::Pooled, 1).await.map_err(|e| invalid(&e))?;
    let mut out = Printer;
    let mut failed = 0;
    let timeout = file.timeout.unwrap_or(PluginConfig::new("", "").timeout).get();
    for (case, scenario) in file.cases.iter().zip(scenarios) {
        harness.prepare(case.now, case.backends.clone());
        failed += print_result(case, &case.compare(&harness.run(&host, scenario).await))?;
        let needed = host.take_needed_timeout();
        if needed >= timeout {
            let advice = "raise `timeout` on the node and in this file";
            writeln!(
                out,
                "       warning: needs a timeout of {needed:.0?}, more than {timeout:?}; {advice}"
            )?;
        }
    }
    let code = print_total(&file.cases, failed)?;
    if failed == 0 && args.repeat > 1 {
        repeat(&file.cases, &harness, &host, args.repeat).await?;
    }
    Ok(code)
}

async fn run_on_node(
    cases: &[Case],
    scenarios: Vec<Scenario>,
    harness: NodeHarness,
) -> anyhow::Result<ExitCode> {
    let mut failed = 0;
    for (case, scenario) in cases.iter().zip(scenarios) {
        let Scenario::Request(request) = scenario else { continue };
        harness.directory.set_overrides(case.backends.clone());
        let mismatches = match harness.run(*request, case.expected_fetches()).await {
            Ok(report) => case.compare(&report),
            Err(error) => vec![format!("the request failed: {error:#}")],
        };
        failed += print_result(case, &mismatches)?;
    }
    harness.shutdown().await;
    Ok(print_total(cases, failed)?)
}

/// Returns 1 if the case has failed, and otherwise 0.
fn print_result(case: &Case, mismatches: &[String]) -> std::io::Result<usize> {
    writeln!(Printer, "{:<4} {}", if mismatches.is_empty() { "ok" } else { "FAIL" }, case.name())?;
    for line in mismatches {
        writeln!(Printer, "       {line}")?;
    }
    Ok(usize::from(!mismatches.is_empty()))
}

fn print_total(cases: &[Case], failed: usize) -> std::io::Result<ExitCode> {
    writeln!(Printer, "{} of {} as expected", cases.len() - failed, cases.len())?;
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
