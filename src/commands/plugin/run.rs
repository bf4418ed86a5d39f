//! The `piko plugin run` command.

use std::io::Write as _;
use std::process::ExitCode;

use piko_plugin_host::{Edit, Isolation, Outcome};

use super::harness::{Args, Harness};
use crate::commands::support::process::Printer;

pub(super) async fn run(args: &Args) -> anyhow::Result<ExitCode> {
    // Show the plugin's log output and failures.
    crate::log::init(&Default::default(), true);
    let head = args.head()?;
    let before = head.endpoint.clone();
    let host = Harness::new(args)?.host(Isolation::Pooled, 1).await?;
    let (outcome, _) = host.current().on_request(head, &mut bytes::Bytes::new()).await;
    let mut out = Printer;
    match outcome {
        Outcome::Next { edits, endpoint, .. } => {
            writeln!(out, "verdict: next")?;
            let changed = if endpoint == before { "" } else { " (set by the plugin)" };
            writeln!(out, "endpoint: {}{changed}", endpoint.as_deref().unwrap_or("none"))?;
            for edit in edits {
                let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
                match edit {
                    Edit::Set(name, value) => writeln!(out, "set {name}: {}", text(&value))?,
                    Edit::Append(name, value) => writeln!(out, "append {name}: {}", text(&value))?,
                    Edit::Remove(name) => writeln!(out, "remove {name}")?,
                }
            }
        }
        Outcome::Answer(response) => {
            writeln!(out, "verdict: respond {}", response.status)?;
            for (name, value) in &response.headers {
                writeln!(out, "{name}: {}", String::from_utf8_lossy(value.as_bytes()))?;
            }
            writeln!(out)?;
            out.write_all(&response.body)?;
        }
        Outcome::Failed(_) => {
            writeln!(out, "verdict: failed; see the log above")?;
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}
