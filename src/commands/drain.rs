//! The `piko drain` command.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::value_parser;
use hyper::Method;
use serde_json::Value;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::process;

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Move a node's agents and clients to other nodes before stopping it.
#[derive(clap::Args)]
#[command(
    after_help = "In-flight requests are not interrupted. The node keeps serving until it is stopped (SIGTERM).\n\
        Example: PIKO_STATUS_TOKEN=… piko drain --node piko-1-abcdefg && systemctl stop piko-server\n\
        Exit codes: 0 no agents remain, 1 some remain, 69 node unreachable, 77 token missing or rejected"
)]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// Cancel the drain: the node becomes ready and accepts agents again.
    #[arg(long)]
    undo: bool,
    /// How long to wait for all agents to disconnect.
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = value_parser!(u64).range(..=86_400))]
    within: u64,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { admin, undo, within } = args;
    let mut admin = Admin::new(admin)?;
    let deadline = Instant::now() + Duration::from_secs(within);
    process::block_on_current_thread(async {
        if undo {
            let now = admin.send(Method::DELETE, "/drain", &[]).await?;
            process::print(format!("{} is ready again\n", id(&now)).as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
        let mut now = admin.send(Method::POST, "/drain", &[]).await?;
        admin.pin_to_node(id(&now));
        loop {
            let remaining =
                now["tunnels"].as_u64().context("the response has no tunnel count; is this a node?")?;
            if now["phase"] == "serving" {
                bail!("{} is ready again: the drain was canceled", id(&now));
            }
            if remaining == 0 || Instant::now() >= deadline {
                process::print(summary(&now, remaining).as_bytes())?;
                return Ok(ExitCode::from(u8::from(remaining > 0)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            now = admin.get("/status/node").await?;
        }
    })?
}

fn id(now: &Value) -> &str {
    now["id"].as_str().unwrap_or("the node")
}

fn summary(now: &Value, remaining: u64) -> String {
    let id = id(now);
    let requests = &now["requests"];
    match remaining {
        0 => format!("{id} is drained: no agents remain, {requests} client requests are in flight\n"),
        remaining => format!(
            "{id} is drained, but tunnels remain ({remaining}): long-lived streams, or agents that found no other node \
                (see `piko tunnels`)\nStopping the node closes those streams and disconnects those agents. Their endpoints \
                go offline, unless they have an agent on another node.\n"
        ),
    }
}
