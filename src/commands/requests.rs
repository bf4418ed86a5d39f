//! The `piko requests` and `piko replay` commands: terminal clients for an agent's inspector.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use piko_units::text::escape_bidi;
use serde::Serialize;
use serde_json::Value;
use url::form_urlencoded::Serializer;

use crate::commands::client::inspector::{Inspector, InspectorArgs, RemoteArgs, Source};
use crate::commands::support::process;

/// Delay between polls, each of which makes the agent list all captured requests.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// Show the requests captured by the local agent or, with --tunnel, by a remote one.
#[derive(clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples: piko requests --status 5xx --follow\n          piko requests 17\n          \
                  piko replay 17\n          piko requests diff 17 18\n          \
                  PIKO_STATUS_TOKEN=… piko requests --tunnel 7 --server.url https://admin.example.com"
)]
pub(crate) struct Args {
    /// Show this request in full, with headers and bodies.
    #[arg(conflicts_with = "follow")]
    id: Option<u64>,
    #[command(flatten)]
    inspector: InspectorArgs,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    remote: RemoteArgs,
    /// Keep printing requests as they complete, until Ctrl-C.
    #[arg(long, short)]
    follow: bool,
    /// Print JSON, one request per line.
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

/// Request filters. The field names match the inspector's query parameters.
#[derive(clap::Args, Serialize)]
struct Filter {
    /// Only requests with this method.
    #[arg(long)]
    method: Option<String>,
    /// Only requests to this endpoint.
    #[arg(long, value_name = "NAME")]
    endpoint: Option<String>,
    /// Only requests whose path contains this text.
    #[arg(long, value_name = "TEXT")]
    path: Option<String>,
    /// Only requests with this status: 404, 5xx, or `error` if the service did not respond or a gRPC call failed.
    #[arg(long)]
    status: Option<String>,
    /// Only requests that took at least this long.
    #[arg(long, value_name = "MS")]
    min_ms: Option<String>,
    /// Only requests with this text in the endpoint, path, headers or bodies.
    #[arg(long)]
    text: Option<String>,
    /// Maximum number of requests. With --follow, applies only to those that have already completed.
    #[arg(long, value_name = "N", default_value = "50")]
    #[serde(skip)]
    limit: usize,
}

#[derive(clap::Subcommand)]
enum Command {
    Diff(DiffArgs),
}

/// Compare two requests and their responses. JSON bodies are compared by value.
#[derive(clap::Args)]
#[command(after_help = "Example: piko requests diff 17 18\n\
                  Exit codes: 0 identical, 1 different or not fully captured")]
struct DiffArgs {
    /// ID of the first request.
    #[arg(value_name = "ID")]
    a: u64,
    /// ID of the second request.
    #[arg(value_name = "ID")]
    b: u64,
    #[command(flatten)]
    inspector: InspectorArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Resend a request that the agent captured.
#[derive(clap::Args)]
#[command(after_help = "Example: piko replay 17")]
pub(crate) struct ReplayArgs {
    /// ID of the request, as listed by `piko requests`.
    id: u64,
    #[command(flatten)]
    inspector: InspectorArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { id, inspector, filter, remote, follow, json, command } = args;
    match command {
        Some(Command::Diff(diff)) => {
            let source = Source::new(&diff.inspector, remote)?;
            process::block_on_current_thread(compare(&source, &diff))?
        }
        None => {
            let source = Source::new(&inspector, remote)?;
            match id {
                Some(id) => process::block_on_current_thread(show(&source, id, json))?,
                None => process::block_on_current_thread(list(&source, &filter, follow, json))?,
            }
        }
    }
}

pub(crate) fn replay(args: &ReplayArgs) -> anyhow::Result<ExitCode> {
    process::block_on_current_thread(resend(args))?
}

async fn show(source: &Source, id: u64, json: bool) -> anyhow::Result<ExitCode> {
    let entry = source.get(&format!("/api/requests/{id}")).await?;
    let shown = if json { crate::json::line(&entry) } else { details(&entry) };
    process::print(shown.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

async fn list(source: &Source, filter: &Filter, follow: bool, json: bool) -> anyhow::Result<ExitCode> {
    let mut query = Serializer::new(String::new());
    // When following, list everything: a slow request is no longer among the newest when it completes.
    let listed = if follow { usize::MAX } else { filter.limit };
    query.append_pair("limit", &listed.to_string());
    let params = serde_json::to_value(filter)?;
    for (name, value) in params.as_object().into_iter().flatten() {
        if let Some(value) = value.as_str() {
            query.append_pair(name, value);
        }
    }
    let path = format!("/api/requests?{}", query.finish());
    let mut printed = HashSet::new();
    let mut max = filter.limit;
    loop {
        let found = source.get(&path).await?;
        let requests = found["requests"]
            .as_array()
            .context("the response has no request list; is this an inspector?")?;
        // When following, print each request once, on completion.
        let ready = requests.iter().filter(|entry| !follow || !entry["duration_ms"].is_null());
        let ready: Vec<_> = ready.map(|entry| (entry["id"].as_u64(), entry)).collect();
        let new: Vec<_> = ready.iter().filter(|(id, _)| !printed.contains(id)).take(max).collect();
        let shown =
            new.iter().rev().map(|(_, entry)| if json { crate::json::line(entry) } else { line(entry) });
        let is_read = process::try_print(shown.collect::<String>().as_bytes())?;
        if !follow || !is_read {
            return Ok(ExitCode::SUCCESS);
        }
        printed = ready.iter().map(|(id, _)| *id).collect();
        max = usize::MAX;
        tokio::time::sleep(POLL_INTERVAL).await;
        source.get(&format!("/api/news?after={}", found["version"])).await?;
    }
}

async fn compare(source: &Source, args: &DiffArgs) -> anyhow::Result<ExitCode> {
    let path = format!("/api/requests/{}/diff/{}", args.a, args.b);
    let response = source.get(&path).await?;
    let found = response["differences"]
        .as_array()
        .context("the response has no differences; is this an inspector?")?;
    let shown = if args.json { crate::json::line(&response) } else { found.iter().map(difference).collect() };
    process::print(shown.as_bytes())?;
    Ok(ExitCode::from(u8::from(!found.is_empty())))
}

/// Formats one difference in the style of diff(1).
fn difference(entry: &Value) -> String {
    let side = |mark: char, text: &Value| -> String {
        let lines = text.as_str().into_iter().flat_map(|text| text.split('\n'));
        lines.map(|line| format!("{mark} {}\n", sanitize(line))).collect()
    };
    let what = sanitize(entry["what"].as_str().unwrap_or_default());
    format!("{what}\n{}{}", side('-', &entry["a"]), side('+', &entry["b"]))
}

async fn resend(args: &ReplayArgs) -> anyhow::Result<ExitCode> {
    let inspector = Inspector::new(&args.inspector);
    let json = args.json;
    let begun = inspector.post(&format!("/api/requests/{}/replay", args.id)).await?;
    let path = format!("/api/requests/{}", begun["id"]);
    loop {
        // Read the version first, so that the long poll below sees any later change.
        let version = inspector.get("/api/requests?limit=0").await?["version"].clone();
        let entry = inspector.get(&path).await?;
        if !entry["duration_ms"].is_null() {
            let shown = if json { crate::json::line(&entry) } else { line(&entry) };
            process::print(shown.as_bytes())?;
            return Ok(if entry["error"].is_null() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        inspector.get(&format!("/api/news?after={version}")).await?;
    }
}

/// `17  08:29:54Z  POST  502  12.3 ms  shop  /orders  service_refused`
fn line(entry: &Value) -> String {
    let field = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
    let duration = entry["duration_ms"].as_f64().map_or_else(|| "…".to_owned(), |ms| format!("{ms:.1} ms"));
    let status = entry["status"].as_u64().map_or_else(|| "…".to_owned(), |status| status.to_string());
    let path = entry["grpc_method"].as_str().map_or_else(|| field("path"), str::to_owned);
    // UTC time of day, as in logs.
    let second = entry["started_ms"].as_u64().unwrap_or_default() / 1000 % 86_400;
    let mut line = format!(
        "{:>6}  {:02}:{:02}:{:02}Z  {:<6} {status:>3} {duration:>11}  {}  {path}",
        entry["id"].to_string(),
        second / 3600,
        second / 60 % 60,
        second % 60,
        field("method"),
        field("endpoint")
    );
    if field("kind") != "http" {
        let _ = write!(line, "  {}", field("kind"));
    }
    // A failed gRPC call still has HTTP status 200.
    if let Some(status) = entry["grpc_status"].as_str().filter(|status| *status != "0") {
        let _ = write!(line, " status {status}");
    }
    if let Some(error) = entry["error"].as_str() {
        let _ = write!(line, "  {error}");
    }
    if let Some(first) = entry["replay_of"].as_u64() {
        let _ = write!(line, "  replay of {first}");
    }
    sanitize(&line) + "\n"
}

/// Formats a request and its response in the style of HTTP/1.1.
fn details(entry: &Value) -> String {
    let field = |name: &str| entry[name].as_str().unwrap_or_default();
    let mut text = line(entry);
    if let (Some(means), Some(helps)) = (entry["means"].as_str(), entry["helps"].as_str()) {
        let _ = writeln!(text, "        {means}{}{helps}", if helps.is_empty() { "" } else { ": " });
    }
    let _ = write!(
        text,
        "\n{} {}\nhost: {}\n",
        field("method"),
        sanitize(field("path")),
        sanitize(field("host"))
    );
    text += &message(&entry["request"]);
    if !entry["response"].is_null() {
        let _ = write!(text, "\n{}\n{}", entry["status"], message(&entry["response"]));
    }
    text
}

fn message(message: &Value) -> String {
    let mut text = String::new();
    let rows = |name: &str| message[name].as_array().cloned().unwrap_or_default();
    for row in rows("headers").iter().chain(&rows("trailers")) {
        let part = |n: usize| sanitize(row[n].as_str().unwrap_or_default());
        let _ = writeln!(text, "{}: {}", part(0), part(1));
    }
    match (message["text"].as_str(), message["kept"].as_u64().unwrap_or_default()) {
        (_, 0) => {}
        (Some(body), _) => {
            let _ = writeln!(text, "\n{}", sanitize(body));
        }
        (None, bytes) => {
            let _ = writeln!(text, "\n({bytes} bytes of binary or compressed data; use --json to get them)");
        }
    }
    if message["incomplete"] == true {
        let _ = writeln!(text, "(incomplete: the request ended after {} bytes)", message["kept"]);
    } else if message["cut"] == true {
        let _ = writeln!(text, "(truncated: {} of {} bytes captured)", message["kept"], message["size"]);
    }
    text
}

/// Replaces terminal control characters in untrusted text, and escapes the bidirectional ones.
fn sanitize(text: &str) -> String {
    let text = escape_bidi(text);
    text.chars().map(|c| if c.is_control() && !matches!(c, '\n' | '\t') { '·' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn control_characters_are_replaced() {
        let entry = json!({
            "id": 7, "started_ms": 1_795_719_300_007_u64, "method": "POST", "path": "/a", "status": 502, "duration_ms": 1.25, "endpoint": "web", "host": "h",
            "kind": "http", "error": "service_refused", "replay_of": 3,
            "request": {"headers": [["x-a", "\u{1b}[2J"]], "text": "one\ntwo\u{1b}]0;evil\u{7}", "kept": 9, "size": 12, "cut": true},
            "response": {"headers": [], "base64": "/w==", "kept": 1, "size": 1, "cut": false},
        });
        assert_eq!(
            line(&entry),
            "     7  18:55:00Z  POST   502      1.2 ms  web  /a  service_refused  replay of 3\n"
        );
        let call =
            json!({ "id": 8, "kind": "grpc", "grpc_method": "a.B/C", "grpc_status": "5", "status": 200 });
        assert!(line(&call).ends_with("  a.B/C  grpc status 5\n"), "{}", line(&call));
        let shown = details(&entry);
        assert!(!shown.contains(['\u{1b}', '\u{7}']), "{shown:?}");
        for part in
            ["x-a: ·[2J", "one\ntwo·]0;evil·", "(truncated: 9 of 12 bytes captured)", "(1 bytes of binary"]
        {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        let differs = json!({ "what": "request body .a\u{1b}", "a": "one\ntwo\u{7}", "b": null });
        assert_eq!(difference(&differs), "request body .a·\n- one\n- two·\n");
    }

    #[test]
    fn bidirectional_controls_are_escaped() {
        let entry = json!({ "path": "/a\u{202e}b", "request": { "headers": [["x-a", "c\u{2067}d"]] } });
        let shown = details(&entry);
        assert!(!shown.contains(['\u{202e}', '\u{2067}']), "{shown:?}");
        assert!(shown.contains(r"/a\u202eb") && shown.contains(r"x-a: c\u2067d"), "{shown:?}");
    }
}
