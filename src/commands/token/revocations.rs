//! The `piko token revocations` command.

use std::process::ExitCode;

use anyhow::Context as _;
use serde_json::{Value, json};

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::process;
use crate::commands::support::table::{Look, table};
use crate::commands::support::time::timestamp;

/// List the revocations that a node enforces.
#[derive(clap::Args)]
#[command(after_help = "Example: PIKO_STATUS_TOKEN=… piko token revocations")]
pub(crate) struct Args {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    let response = process::block_on_current_thread(admin.get("/status/revocations"))??;
    let output = if args.json { crate::json::pretty(&response)? } else { format_list(response)? };
    process::print(output.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn format_list(response: Value) -> anyhow::Result<String> {
    let entries: Vec<Value> = serde_json::from_value(response).context("read the revocations")?;
    if entries.is_empty() {
        return Ok("no token is revoked\n".to_owned());
    }
    let rows = entries.iter().map(|entry| {
        json!({
            "kind": if entry["deleted"] == true { json!("former owner") } else { entry["kind"].clone() },
            "value": entry["value"],
            "tenant": entry["tenant"].as_str().unwrap_or("-"),
            "revoked": entry["revoked_at"].as_u64().map(timestamp),
            "expires": entry["expires_at"].as_u64().map_or_else(|| "never".to_owned(), timestamp),
            "blocked": if entry["blocked"] == true { "yes" } else { "no" },
        })
    });
    Ok(table(&rows.collect::<Value>(), Look::of_stdout()))
}
