//! The `piko plugin test` command: test cases from a YAML file.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use http::HeaderMap;
use piko_plugin_host::{Builtin, Chain, Isolation, Outcome, RequestHead};
use piko_telemetry::log::LogConfig;
use serde::Deserialize;
use serde_yaml::Value;

use super::harness::{Harness, head};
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

/// A request and its expected outcome.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: Option<String>,
    /// Method and target.
    request: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    endpoint: Option<String>,
    expect: Expect,
}

/// The expected outcome. Omitted fields are not checked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expect {
    /// Status of the plugin's response. If omitted, the request must be forwarded.
    status: Option<u16>,
    /// Headers of the response or the forwarded request. `null` means that the header must be absent.
    #[serde(default)]
    headers: BTreeMap<String, Option<String>>,
    /// Endpoint that the request is forwarded to.
    endpoint: Option<String>,
    /// Body of the response.
    body: Option<String>,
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
        let checked = case.head().and_then(|head| case.expect.check().map(|()| head));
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
        let mismatches = case.expect.compare(&chain, head).await;
        let name = case.name.as_deref().unwrap_or(&case.request);
        writeln!(out, "{:<4} {name}", if mismatches.is_empty() { "ok" } else { "FAIL" })?;
        for line in &mismatches {
            writeln!(out, "       {line}")?;
        }
        failed += usize::from(!mismatches.is_empty());
    }
    writeln!(out, "{} of {} as expected", file.cases.len() - failed, file.cases.len())?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Case {
    fn head(&self) -> anyhow::Result<RequestHead> {
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        head(&self.request, headers, self.endpoint.as_deref())
    }
}

impl Expect {
    /// Rejects expectations that can never be met.
    fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.status.is_some() || self.body.is_none(),
            "expect.body only applies to a response: add expect.status"
        );
        anyhow::ensure!(
            self.status.is_none() || self.endpoint.is_none(),
            "expect has both status and endpoint: a plugin either responds to a request or forwards it"
        );
        Ok(())
    }

    /// Runs the request and returns one line per mismatch.
    async fn compare(&self, chain: &Arc<Chain>, head: RequestHead) -> Vec<String> {
        let mut mismatches = Vec::new();
        let mut mismatch = |what: &str, expected: &dyn Display, got: &dyn Display| {
            mismatches.push(format!("{what}: expected {expected}, got {got}"));
        };
        let mut headers = HeaderMap::clone(&head.headers);
        match (chain.clone().on_request(head).await.0, self.status) {
            (Outcome::Failed, _) => {
                return vec!["the plugin failed; see the log above".into()];
            }
            (Outcome::Next { edits, endpoint }, None) => {
                edits.into_iter().for_each(|edit| edit.apply(&mut headers));
                let got = endpoint.as_deref().unwrap_or("none");
                if let Some(expected) = self.endpoint.as_deref().filter(|expected| *expected != got) {
                    mismatch("endpoint", &expected, &got);
                }
            }
            (Outcome::Next { .. }, Some(expected)) => {
                return vec![format!(
                    "expected a response with status {expected}, but the request was forwarded"
                )];
            }
            (Outcome::Answer(response), expected) => {
                let body = String::from_utf8_lossy(&response.body);
                let Some(expected) = expected else {
                    let status = response.status.as_u16();
                    return vec![format!(
                        "expected the request to be forwarded, but the plugin responded with {status}: {body:?}"
                    )];
                };
                if expected != response.status.as_u16() {
                    mismatch("status", &expected, &response.status.as_u16());
                }
                if let Some(expected) = self.body.as_deref().filter(|expected| *expected != body) {
                    mismatch("body", &format!("{expected:?}"), &format!("{body:?}"));
                }
                headers = response.headers;
            }
        }
        for (name, expected) in &self.headers {
            let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
            let got: Vec<_> = headers.get_all(name).iter().map(text).collect();
            if got.iter().ne(expected) {
                let shown = |values: &[String]| match values {
                    [] => "none".to_owned(),
                    values => format!("{:?}", values.join(", ")),
                };
                mismatch(&format!("header {name}"), &shown(expected.as_slice()), &shown(&got));
            }
        }
        mismatches
    }
}
