//! The `piko plugin run` command.

use std::borrow::Cow;
use std::io::{self, Write};
use std::process::ExitCode;

use piko_plugin_host::{Edit, Isolation, LocalResponse};

use super::harness::input::claims_json;
use super::harness::scenario::{Forwarded, Report, Verdict, error_code};
use super::harness::{Args, Harness};
use crate::commands::support::process::Printer;

pub(super) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    // Show the plugin's log output and failures.
    crate::log::init(&Default::default(), true);
    let scenario = args.scenario()?;
    let harness = Harness::new(args)?;
    let host = harness.host(Isolation::Pooled, 1).await?;
    let report = harness.run(&host, scenario).await;
    let mut out = Printer;
    // These come first, since a response body runs to the end of the output.
    print_effects(&mut out, &report)?;
    match &report.verdict {
        Verdict::Forwarded(request) => {
            print_forwarded(&mut out, request)?;
            match &request.response {
                Some(response) => print_response(&mut out, "response:", response)?,
                None => print_edits(&mut out, "response: ", &report.response_edits)?,
            }
        }
        Verdict::Responded(response) => print_response(&mut out, "verdict: respond", response)?,
        Verdict::Allowed => writeln!(out, "verdict: allow")?,
        Verdict::Denied(reason) => writeln!(out, "verdict: deny\nreason: {reason}")?,
        Verdict::Ticked => writeln!(out, "verdict: ok")?,
        Verdict::Failed(error) => {
            writeln!(out, "verdict: failed; {}\nerror: {}", report.failure_cause(), error_code(*error))?;
            return Ok(ExitCode::FAILURE);
        }
        Verdict::MissingHook(hook) => anyhow::bail!("the plugin exports no {hook}"),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_effects(out: &mut impl Write, report: &Report) -> io::Result<()> {
    for attempt in report.attempts.iter().rev().skip(1).rev() {
        writeln!(
            out,
            "retried: {} {} at {}",
            attempt.method,
            attempt.target,
            attempt.endpoint.as_deref().unwrap_or("none")
        )?;
    }
    // Headers and bodies are omitted, since they usually carry credentials.
    for fetch in &report.fetches {
        writeln!(
            out,
            "fetch {}: {} {} ({} bytes)",
            fetch.backend,
            fetch.method,
            fetch.path,
            fetch.body.len()
        )?;
    }
    for (key, value) in &report.state.values {
        writeln!(out, "state {key}: {}", text(value))?;
    }
    for (key, value) in &report.state.log_fields {
        writeln!(out, "log field {key}: {value}")?;
    }
    Ok(())
}

fn print_forwarded(out: &mut impl Write, request: &Forwarded) -> io::Result<()> {
    writeln!(out, "verdict: next")?;
    let changed = if request.rerouted { " (set by the plugin)" } else { "" };
    writeln!(out, "endpoint: {}{changed}", request.sent.endpoint.as_deref().unwrap_or("none"))?;
    if let Some(chosen) = &request.sent.upstream {
        writeln!(out, "upstream: {}{}", chosen.id, if chosen.is_strict { " (strict)" } else { "" })?;
    }
    if let Some(claims) = &request.claims {
        writeln!(out, "claims: {}", claims_json(claims))?;
    }
    if !request.fallbacks().is_empty() {
        writeln!(out, "fallbacks: {}", request.fallbacks().join(", "))?;
    }
    if let Some(method) = &request.rewrite.method {
        writeln!(out, "method: {method}")?;
    }
    if let Some(target) = &request.rewrite.target {
        writeln!(out, "path: {target}")?;
    }
    print_edits(out, "", &request.edits)?;
    if request.is_body_edited {
        writeln!(out, "body: {}", text(&request.sent.body))?;
    }
    Ok(())
}

fn print_edits(out: &mut impl Write, prefix: &str, edits: &[Edit]) -> io::Result<()> {
    for edit in edits {
        match edit {
            Edit::Set(name, value) => writeln!(out, "{prefix}set {name}: {}", text(value.as_bytes()))?,
            Edit::Append(name, value) => writeln!(out, "{prefix}append {name}: {}", text(value.as_bytes()))?,
            Edit::Remove(name) => writeln!(out, "{prefix}remove {name}")?,
        }
    }
    Ok(())
}

fn print_response(out: &mut impl Write, title: &str, response: &LocalResponse) -> io::Result<()> {
    writeln!(out, "{title} {}", response.status)?;
    for (name, value) in &response.headers {
        writeln!(out, "{name}: {}", text(value.as_bytes()))?;
    }
    writeln!(out)?;
    out.write_all(&response.body)
}

fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
