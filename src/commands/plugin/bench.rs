//! The `piko plugin bench` command: per-call latency with pooled and fresh instances.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::value_parser;
use piko_plugin_host::{Authentication, Chain, Exchange, Isolation, Outcome, PluginError, RequestHead};
use piko_telemetry::log::LogConfig;

use super::harness::{self, Harness};
use crate::commands::support::process::Printer;

/// Number of unmeasured warm-up calls.
const WARM_UP: usize = 200;
/// Measurement time per isolation mode.
const MEASURE: Duration = Duration::from_secs(1);

/// Measure a plugin's latency on a request, with pooled and fresh instances.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin bench plugin.wasm --chain 4")]
pub(crate) struct Args {
    #[command(flatten)]
    harness: harness::Args,
    /// Number of copies of the plugin to chain.
    #[arg(long, value_name = "N", default_value = "1", value_parser = value_parser!(u32).range(1..=32))]
    chain: u32,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    // Log failures, but not per-call output, which would distort the measurement.
    crate::log::init(&LogConfig { level: "warn".into(), ..LogConfig::default() }, true);
    let head = args.harness.head()?;
    let harness = Harness::new(&args.harness)?;
    let mut out = Printer;
    writeln!(out, "{:<8} {:>9} {:>9} {:>9} {:>9}", "", "calls", "p50 µs", "p90 µs", "p99 µs")?;
    for (name, isolation) in [("pooled", Isolation::Pooled), ("fresh", Isolation::PerRequest)] {
        let host = harness.host(isolation, args.chain).await?;
        let chain = host.current();
        let methods = auth_methods(&chain);
        let mut latencies = Vec::new();
        let began = Instant::now();
        for n in 0.. {
            if n > WARM_UP && began.elapsed() > MEASURE {
                break;
            }
            let head = head.clone();
            let started = Instant::now();
            let result = call_hooks(chain.clone().start(), &methods, head).await;
            let elapsed = started.elapsed();
            if result.is_err() {
                bail!("the plugin failed on this request; see the log above");
            }
            if n >= WARM_UP {
                latencies.push(elapsed);
            }
        }
        latencies.sort_unstable();
        let at = |share: f64| {
            latencies[((latencies.len() - 1) as f64 * share) as usize].as_nanos() as f64 / 1000.0
        };
        writeln!(
            out,
            "{name:<8} {:>9} {:>9.1} {:>9.1} {:>9.1}",
            latencies.len(),
            at(0.5),
            at(0.9),
            at(0.99)
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The names of the plugins that a node would run only as methods of `any_of`.
fn auth_methods(chain: &Chain) -> Vec<String> {
    let is_method = |name: &String| {
        chain
            .hooks_of(name)
            .is_some_and(|hooks| hooks.authenticates() && !hooks.authenticate_replaces_request())
    };
    chain.matching(None, &[]).into_iter().filter(is_method).collect()
}

/// Asks each of the `methods`, and runs the request hooks if they all allow the request.
async fn call_hooks(
    mut exchange: Exchange,
    methods: &[String],
    head: RequestHead,
) -> Result<(), PluginError> {
    for name in methods {
        if !matches!(exchange.authenticate(name, head.clone()).await?, Authentication::Allowed { .. }) {
            return Ok(());
        }
    }
    match exchange.on_request(head, &mut bytes::Bytes::new()).await {
        Outcome::Failed(error) => Err(error),
        Outcome::Next { .. } | Outcome::Answer(_) => Ok(()),
    }
}
