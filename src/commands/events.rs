//! The `piko events` command.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http_body_util::BodyExt as _;
use hyper::Method;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::client::error::ClientError;
use crate::commands::support::process;

const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Three missed keepalives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum length of an event in bytes.
const MAX_EVENT: usize = 1 << 20;

/// Show the cluster's events: endpoints going online and offline, agents connecting, and revoked tokens.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko events --follow\n          \
                  piko events --type endpoint.offline --json\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// Keep printing new events, and reconnect if the connection is lost.
    #[arg(long, short)]
    follow: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    /// Show only events of this type, such as endpoint.offline. May be repeated.
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    types: Vec<String>,
    /// Number of past events to show.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let reader = Reader { admin: Admin::new(args.admin)?, types: args.types, json: args.json };
    process::block_on_current_thread(reader.run(args.limit, args.follow))??;
    Ok(ExitCode::SUCCESS)
}

struct Reader {
    admin: Admin,
    types: Vec<String>,
    json: bool,
}

impl Reader {
    async fn run(&self, limit: usize, follow: bool) -> anyhow::Result<()> {
        let limit = limit.to_string();
        let list = self.admin.send(Method::GET, "/status/events", &self.query("limit", &limit)).await?;
        for node in list["unresponsive"].as_array().into_iter().flatten() {
            warn(&format!("node {} did not respond, so its events are missing", plain(node)));
        }
        let events = list["events"].as_array().context("response has no events; is this an admin port?")?;
        let text: String = events.iter().map(|event| self.format(event)).collect();
        if events.is_empty() && !follow && !self.json {
            process::print(b"no recent events\n")?;
        }
        if process::try_print(text.as_bytes())? && follow {
            self.follow(list["cursor"].as_str().unwrap_or_default().to_owned()).await?;
        }
        Ok(())
    }

    /// Runs until stdout is closed or the node rejects the request.
    async fn follow(&self, mut cursor: String) -> anyhow::Result<()> {
        let mut is_failing = false;
        loop {
            match self.read_stream(&mut cursor).await {
                Ok(false) => return Ok(()),
                Ok(true) => is_failing = false,
                Err(error) if !is_transient(&error) => return Err(error),
                Err(_) if is_failing => {}
                Err(error) => {
                    warn(&format!("{error}; reconnecting"));
                    is_failing = true;
                }
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Prints events until the stream ends. Returns whether stdout is still open.
    async fn read_stream(&self, cursor: &mut String) -> anyhow::Result<bool> {
        let mut body = self.admin.stream("/status/events/stream", &self.query("after", cursor)).await?;
        let mut buffer = Vec::new();
        while let Ok(Some(Ok(frame))) = timeout(IDLE_TIMEOUT, body.frame()).await {
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            let complete = buffer.windows(2).rposition(|pair| pair == b"\n\n").map_or(0, |at| at + 2);
            let text = self.decode(&String::from_utf8_lossy(&buffer[..complete]), cursor);
            buffer.drain(..complete);
            ensure!(buffer.len() <= MAX_EVENT, "response is not an event stream; is this an admin port?");
            if !process::try_print(text.as_bytes())? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Formats the events in complete SSE blocks, and advances the cursor.
    fn decode(&self, blocks: &str, cursor: &mut String) -> String {
        let mut text = String::new();
        for block in blocks.split_terminator("\n\n") {
            let field = |name: &str| block.lines().find_map(|line| line.strip_prefix(name));
            if let Some(id) = field("id: ") {
                id.clone_into(cursor);
            }
            let data = field("data: ").and_then(|data| serde_json::from_str::<Value>(data).ok());
            match (field("event: "), data) {
                (None, Some(event)) => text.push_str(&self.format(&event)),
                (Some("missed"), Some(data)) => warn(&format!("missed {} events", plain(&data["count"]))),
                _ => {}
            }
        }
        text
    }

    fn query<'a>(&'a self, name: &'a str, value: &'a str) -> Vec<(&'a str, &'a str)> {
        self.types.iter().map(|kind| ("type", kind.as_str())).chain([(name, value)]).collect()
    }

    fn format(&self, event: &Value) -> String {
        if self.json {
            return crate::json::line(event);
        }
        let mut words = vec![plain(&event["timestamp"]), format!("{:<18}", plain(&event["type"]))];
        let data = event["data"].as_object().into_iter().flatten().filter(|(_, value)| {
            !value.is_null() && value.as_object().is_none_or(|labels| !labels.is_empty())
        });
        words.extend(data.map(|(name, value)| format!("{}={}", name.escape_default(), plain(value))));
        format!("{} node={}\n", words.join(" "), plain(&event["node"]))
    }
}

/// A value for a terminal. Agents choose some of them, so anything but a simple word is quoted and escaped.
fn plain(value: &Value) -> String {
    match value.as_str() {
        Some(text) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) => text.to_owned(),
        _ => crate::json::escape_controls(&value.to_string()).into_owned(),
    }
}

fn is_transient(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<ClientError>() {
        Some(ClientError::Status { status, .. }) => status.is_server_error(),
        Some(error) => error.is_unreachable(),
        None => false,
    }
}

fn warn(message: &str) {
    let _ = writeln!(std::io::stderr(), "warning: {message}");
}
