//! Harness for `piko plugin run`, `bench` and `test`: a standalone plugin host and synthetic requests.

mod attempt;
pub(super) mod authenticate;
pub(super) mod chunks;
mod flags;
pub(super) mod headers;
pub(super) mod input;
pub(super) mod mocks;
pub(super) mod node;
mod request;
pub(super) mod scenario;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use authenticate::PLUGIN_NAME;
use flags::RunOnly;
use input::Time;
use mocks::{Backends, MockDirectory};
use piko_plugin_host::{
    Clock, Host, HostError, HostOptions, Isolation, PluginConfig, RequestHead, default_cache,
};
use piko_units::HumanDuration;
use scenario::{Report, Scenario};
use serde_yaml::Value;

/// Generous, so that a busy machine does not fail the plugin.
const MIN_TIMEOUT: HumanDuration = HumanDuration::secs(1);

/// Arguments of `piko plugin run` and `bench`.
#[derive(clap::Args)]
#[group(id = "harness")]
pub(crate) struct Args {
    /// WebAssembly component, or builtin:NAME.
    file: PathBuf,
    /// Configuration passed to init: YAML text, or @FILE to read it from a file.
    #[arg(long, value_name = "TEXT|@FILE")]
    config: Option<String>,
    /// Request method and target, such as 'GET /a?b=c'.
    #[arg(long, value_name = "METHOD TARGET", default_value = "GET /")]
    request: String,
    /// Request header, as in curl; may be repeated.
    #[arg(long, short = 'H', value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Endpoint that the client requested.
    #[arg(long, value_name = "ID")]
    endpoint: Option<String>,
    /// Endpoints to report to the plugin as having an upstream.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    live: Vec<String>,
    #[command(flatten)]
    run: RunOnly,
}

impl Args {
    /// Builds the request head passed to the plugin.
    pub(super) fn head(&self) -> anyhow::Result<RequestHead> {
        input::head(&self.request, input::header_lines("-H", &self.header)?, self.endpoint.as_deref())
    }

    pub(super) fn scenario(&self) -> anyhow::Result<Scenario> {
        self.run.0.scenario(self.head()?)
    }
}

/// A plugin and its simulated environment.
pub(super) struct Harness {
    plugin: PluginConfig,
    directory: Arc<MockDirectory>,
    clock: Arc<Clock>,
}

impl Harness {
    /// Creates a harness from command-line arguments.
    pub(super) fn new(args: &Args) -> anyhow::Result<Harness> {
        let config = match &args.config {
            None => Value::Null,
            Some(text) => {
                let text = match text.strip_prefix('@') {
                    Some(file) => {
                        piko_units::file::read_text(file.as_ref()).with_context(|| format!("read {file}"))?
                    }
                    None => text.clone(),
                };
                serde_yaml::from_str(&text).context("--config is not valid YAML")?
            }
        };
        let flags = &args.run.0;
        let mut plugin = PluginConfig { config, ..PluginConfig::new(PLUGIN_NAME, &args.file) };
        // Generous, since no flag sets it.
        plugin.memory.0 = 128 << 20;
        flags.grant(&mut plugin)?;
        Harness::with(plugin, MockDirectory::new(args.live.clone(), flags.mocks()?, Vec::new()), flags.now)
    }

    /// Creates a harness that adds the directory's mocks to the plugin's backends.
    pub(super) fn with(
        mut plugin: PluginConfig,
        directory: MockDirectory,
        now: Option<Time>,
    ) -> anyhow::Result<Harness> {
        for (name, backend) in directory.backends() {
            ensure!(
                !plugin.backends.contains_key(&name),
                "backend {name} has both a URL and a mock: keep one"
            );
            plugin.backends.insert(name, backend);
        }
        plugin.timeout = if plugin.timeout > MIN_TIMEOUT { plugin.timeout } else { MIN_TIMEOUT };
        plugin.token = true;
        // The real path is checked when the plugin loads.
        PluginConfig::validate(&[PluginConfig { path: "plugin.wasm".into(), ..plugin.clone() }])
            .map_err(|e| anyhow!("{}: {}", e.key.trim_start_matches("plugins[0]."), e.message))?;
        let harness = Harness { plugin, directory: Arc::new(directory), clock: Arc::default() };
        harness.prepare(now, Backends::new());
        Ok(harness)
    }

    /// Starts a host with a chain of `count` copies of the plugin.
    pub(super) async fn host(&self, isolation: Isolation, count: u32) -> Result<Host, HostError> {
        let plugin = PluginConfig { isolation, ..self.plugin.clone() };
        let mut options = HostOptions::new(self.directory.clone(), default_cache());
        options.clock = self.clock.clone();
        let named = |n: u32| PluginConfig { name: format!("plugin-{n}"), ..plugin.clone() };
        let plugins: Vec<_> = if count == 1 { vec![plugin] } else { (1..=count).map(named).collect() };
        Host::start(options, &plugins).await
    }

    /// Sets the clock, and the mocks that take precedence until the next call.
    pub(super) fn prepare(&self, now: Option<Time>, mocks: Backends) {
        if let Some(Time(now)) = now {
            self.clock.set(now);
        }
        self.directory.set_overrides(mocks);
    }

    /// Runs a scenario, and waits for the hooks and requests that it leaves in the background.
    pub(super) async fn run(&self, host: &Host, scenario: Scenario) -> Report {
        let report = scenario.run(host.current()).await;
        host.flush().await;
        Report { fetches: self.directory.take_fetches(), ..report }
    }
}
