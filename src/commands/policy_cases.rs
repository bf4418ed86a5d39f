//! The `piko config test` command: offline checks of a node's policies.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::io::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use piko_gateway::config::Config;
use piko_gateway::{SimulatedRequest, Simulator, Verdict};
use serde::Deserialize;
use serde_json::{Map, Value};
use url::{Position, Url};

use crate::commands::support::document;
use crate::commands::support::exit::BadConfig;
use crate::commands::support::process::Printer;
use crate::commands::support::raw_path::raw_path;

/// Check a node's policies against test cases, without running it.
#[derive(clap::Args)]
#[command(after_help = "See docs/reference/policies/testing.md for the format.\n\
                  Example: piko config test cases.yaml\n\
                  Exit codes: 0 all cases pass, 1 a case fails, 78 a file is invalid")]
pub(crate) struct Args {
    /// YAML file with `config` and `cases`.
    cases: PathBuf,
    /// The node's configuration file. Overrides `config` in the cases file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The entries of the node's dynamic source. Default: none.
    #[arg(long, value_name = "FILE")]
    document: Option<PathBuf>,
    /// Expand ${VAR} and ${VAR:default} in the configuration.
    #[arg(long)]
    expand_env: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cases {
    /// Relative to the cases file.
    config: Option<PathBuf>,
    cases: Vec<Case>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: Option<String>,
    /// `[METHOD] URL`, or `[METHOD] PATH` together with `endpoint`.
    request: String,
    endpoint: Option<String>,
    /// The destination of a TCP connection.
    to: Option<String>,
    client_ip: Option<IpAddr>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    via: Option<String>,
    user: Option<String>,
    #[serde(default)]
    claims: Map<String, Value>,
    expect: Expect,
}

/// Omitted fields are not checked, except that a case without a status or code must be allowed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expect {
    allowed: Option<bool>,
    status: Option<u16>,
    code: Option<String>,
    rule: Option<String>,
    endpoint: Option<String>,
    path: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let invalid = |why: &dyn Display| BadConfig(format!("{}: {why}", args.cases.display()));
    // Applies the input limits. The typed parse below keeps line numbers in its errors.
    piko_config::text::read_yaml(&args.cases)?;
    let text = piko_units::file::read_text(&args.cases).map_err(|e| invalid(&e))?;
    let file: Cases = serde_yaml::from_str(&text).map_err(|e| invalid(&e))?;
    if file.cases.is_empty() {
        return Err(invalid(&"cases is empty").into());
    }
    let beside = file.config.map(|path| args.cases.parent().unwrap_or(Path::new("")).join(path));
    let path = args.config.clone().or(beside);
    let path = path.ok_or_else(|| invalid(&"name the node's file with `config: server.yaml` or --config"))?;
    let checked = piko_config::check_all::<Config>(&path, args.expand_env);
    if let Some(error) = checked.errors.into_iter().next() {
        return Err(error.into());
    }
    let config = checked.config.ok_or_else(|| invalid(&"the configuration is invalid"))?;
    let document = document::compile(&config, args.document.as_deref())?;
    let simulator =
        Simulator::with_document(&document).map_err(|e| BadConfig(format!("{}: {}", e.key, e.message)))?;
    let mut out = Printer;
    let mut failed = 0;
    for (at, case) in file.cases.iter().enumerate() {
        let verdict = case.run(&simulator).map_err(|e| invalid(&format!("cases[{at}]: {e}")))?;
        let mismatches = case.expect.compare(&verdict);
        let name = piko_config::escape(case.name.as_ref().unwrap_or(&case.request));
        writeln!(out, "{:<4} {name}", if mismatches.is_empty() { "ok" } else { "FAIL" })?;
        if !mismatches.is_empty() {
            failed += 1;
            let steps =
                verdict.steps.iter().map(|step| format!("{}: {} ({})", step.rule, step.result, step.detail));
            for line in mismatches.into_iter().chain(steps) {
                writeln!(out, "       {line}")?;
            }
        }
    }
    writeln!(out, "{} of {} as expected", file.cases.len() - failed, file.cases.len())?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Case {
    fn run(&self, simulator: &Simulator) -> Result<Verdict, String> {
        let (method, target) = self.request.split_once(' ').unwrap_or(("GET", &self.request));
        let mut request = SimulatedRequest::default();
        let mut endpoint = self.endpoint.clone();
        if target.starts_with('/') {
            request.path = Some(target.to_owned());
        } else {
            let url = Url::parse(target)
                .map_err(|e| format!("request: {e}; write it like GET https://host/path"))?;
            let host = url[Position::BeforeHost..Position::AfterPort].to_owned();
            request.tcp = url.scheme() == "tcp";
            request.path = raw_path(target);
            request.host = if request.tcp { None } else { Some(host.clone()) };
            endpoint = endpoint.or(request.tcp.then_some(host));
        }
        request.method = Some(method.to_owned());
        request.destination = self.to.clone();
        request.headers = self.headers.clone().into_iter().collect();
        request.client_ip = self.client_ip;
        request.via = self.via.clone();
        request.claims = self.claims.clone();
        request.claims.extend(self.user.clone().map(|user| ("sub".to_owned(), user.into())));
        let verdict = simulator.check(endpoint.as_deref(), &request)?;
        // A case that ignored an IP list would pass for the wrong reason.
        match verdict.steps.iter().find(|step| step.result == "skipped" && step.rule.ends_with("_ips")) {
            Some(step) => Err(format!("{} applies, so the case needs a client_ip", step.rule)),
            None => Ok(verdict),
        }
    }
}

impl Expect {
    /// One line per mismatch.
    fn compare(&self, verdict: &Verdict) -> Vec<String> {
        fn differs<T: PartialEq + Debug>(what: &str, expected: Option<T>, got: Option<T>) -> Option<String> {
            let expected = expected.filter(|expected| Some(expected) != got.as_ref())?;
            Some(format!(
                "{what}: expected {expected:?}, got {}",
                got.map_or("none".into(), |got| format!("{got:?}"))
            ))
        }
        let allowed = self.allowed.unwrap_or(self.status.is_none() && self.code.is_none());
        let fields = [
            differs("allowed", Some(allowed), Some(verdict.allowed)),
            differs("status", self.status, verdict.status),
            differs("code", self.code.as_deref(), verdict.code),
            differs("rule", self.rule.as_ref(), verdict.rule.as_ref()),
            differs("endpoint", self.endpoint.as_ref(), verdict.endpoint.as_ref()),
            differs("path", self.path.as_ref(), verdict.path.as_ref()),
        ];
        let header = |(name, value): (&String, _)| {
            differs(name, Some(value), verdict.headers.get(&name.to_ascii_lowercase()))
        };
        fields.into_iter().chain(self.headers.iter().map(header)).flatten().collect()
    }
}
