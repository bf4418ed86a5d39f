//! `piko plugin test`: requests from a file, and whether the plugin makes of each what the file says.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use http::HeaderMap;
use piko_plugin_host::{Chain, Isolation, Outcome, RequestHead};
use piko_telemetry::log::LogConfig;
use serde::Deserialize;
use serde_yaml::Value;

use super::trial::{Trial, head};
use crate::commands::exit::BadConfig;
use crate::commands::process::Printer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cases {
    /// The component, from the file's own folder.
    plugin: PathBuf,
    #[serde(default)]
    config: Value,
    /// Endpoints that have an upstream.
    #[serde(default)]
    live: Vec<String>,
    cases: Vec<Case>,
}

/// A request, and what is to become of it.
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

/// What is left out may be anything.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expect {
    /// The plugin answers with it. Left out: the request goes on.
    status: Option<u16>,
    /// Of the answer, or of the request that goes on. `null`: there is none of that name.
    #[serde(default)]
    headers: BTreeMap<String, Option<String>>,
    /// Where the request goes on to.
    endpoint: Option<String>,
    /// The answer's.
    body: Option<String>,
}

/// Do requests in a file become what the file says?
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin test cases.yaml")]
pub(crate) struct Args {
    /// YAML: `plugin`, `config`, `cases`; piko plugin new writes one.
    pub(super) file: PathBuf,
}

/// Exit codes: 0 where all is as expected, 1 where something is not, 78 where the file or its plugin is no good.
pub(super) async fn run(path: &Path) -> anyhow::Result<ExitCode> {
    // What the plugin says is of interest where it breaks.
    crate::log::init(&LogConfig { level: "warn".into(), ..LogConfig::default() }, true);
    let wrong = |why: &dyn Display| BadConfig(format!("{}: {why}", path.display()));
    // Applies the input limits. The typed parse below keeps line numbers in its errors.
    piko_config::text::read_yaml(path)?;
    let text = piko_units::file::read_text(path).map_err(|e| wrong(&e))?;
    let file: Cases = serde_yaml::from_str(&text).map_err(|e| wrong(&e))?;
    let mut requests = Vec::new();
    for (at, case) in file.cases.iter().enumerate() {
        let checked = case.head().and_then(|head| case.expect.check().map(|()| head));
        requests.push(checked.map_err(|e| wrong(&format!("cases[{at}]: {e:#}")))?);
    }
    let plugin = path.parent().unwrap_or(Path::new("")).join(&file.plugin);
    let trial = Trial { file: plugin, config: file.config, live: file.live };
    // One for all: a later case sees in `kv` what an earlier one left there, as requests of a node do.
    let host = trial.host(Isolation::Pooled, 1).await.map_err(|e| wrong(&e))?;
    let chain = host.current();
    let mut out = Printer;
    let mut failed = 0;
    for (case, head) in file.cases.iter().zip(requests) {
        let differs = case.expect.compare(&chain, head).await;
        let name = case.name.as_deref().unwrap_or(&case.request);
        writeln!(out, "{:<4} {name}", if differs.is_empty() { "ok" } else { "FAIL" })?;
        for line in &differs {
            writeln!(out, "       {line}")?;
        }
        failed += usize::from(!differs.is_empty());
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
    /// Would it say anything that cannot come true?
    fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.status.is_some() || self.body.is_none(),
            "expect.body is an answer's, and an answer has a status: add expect.status"
        );
        anyhow::ensure!(
            self.status.is_none() || self.endpoint.is_none(),
            "expect has status and endpoint: a request is answered by the plugin, or goes on"
        );
        Ok(())
    }

    /// What differs, a line each.
    async fn compare(&self, chain: &Arc<Chain>, head: RequestHead) -> Vec<String> {
        let mut differs = Vec::new();
        let mut differ = |what: &str, wanted: &dyn Display, got: &dyn Display| {
            differs.push(format!("{what}: expected {wanted}, got {got}"));
        };
        let mut headers = HeaderMap::clone(&head.headers);
        match (chain.clone().on_request(head).await.0, self.status) {
            (Outcome::Failed, _) => {
                return vec!["the plugin failed; the log lines above say why".into()];
            }
            (Outcome::Next { edits, endpoint }, None) => {
                edits.into_iter().for_each(|edit| edit.apply(&mut headers));
                let got = endpoint.as_deref().unwrap_or("none");
                if let Some(wanted) = self.endpoint.as_deref().filter(|wanted| *wanted != got) {
                    differ("endpoint", &wanted, &got);
                }
            }
            (Outcome::Next { .. }, Some(wanted)) => {
                return vec![format!("expected an answer with status {wanted}, but the request goes on")];
            }
            (Outcome::Answer(answer), wanted) => {
                let body = String::from_utf8_lossy(&answer.body);
                let Some(wanted) = wanted else {
                    let status = answer.status.as_u16();
                    return vec![format!(
                        "expected the request to go on, but it is answered {status}: {body:?}"
                    )];
                };
                if wanted != answer.status.as_u16() {
                    differ("status", &wanted, &answer.status.as_u16());
                }
                if let Some(wanted) = self.body.as_deref().filter(|wanted| *wanted != body) {
                    differ("body", &format!("{wanted:?}"), &format!("{body:?}"));
                }
                headers = answer.headers;
            }
        }
        for (name, wanted) in &self.headers {
            let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
            let got: Vec<_> = headers.get_all(name).iter().map(text).collect();
            if got.iter().ne(wanted) {
                let shown = |values: &[String]| match values {
                    [] => "none".to_owned(),
                    values => format!("{:?}", values.join(", ")),
                };
                differ(&format!("header {name}"), &shown(wanted.as_slice()), &shown(&got));
            }
        }
        differs
    }
}
