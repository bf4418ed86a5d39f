//! The `piko apply` command.

use std::io::Read as _;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use hyper::Method;
use piko_config::escape;
use piko_config::limits::MAX_BYTES;
use serde_json::Value;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::reload::weakened_guards;
use crate::commands::support::process;

/// Write policies and tenants to a cluster that has dynamic.store.
#[derive(clap::Args)]
#[command(after_help = "Example: PIKO_STATUS_TOKEN=… piko apply -f policies.yaml --dry-run\n\
                  All entries apply, or none. See docs/guides/configuration-api.md.\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected, 1 refused or not confirmed by every node")]
pub(crate) struct Args {
    /// YAML or JSON with proxy.endpoints, proxy.tenants and upstream.tenants, or - for standard input.
    #[arg(long, short, value_name = "FILE")]
    file: String,
    /// Delete the dynamic entries that the file does not have.
    #[arg(long)]
    prune: bool,
    /// Check the file and show the diff, but change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let document = read(&args.file).with_context(|| format!("read {}", escape(&args.file)))?;
    let admin = Admin::new(args.admin)?;
    let method = if args.prune { Method::PUT } else { Method::PATCH };
    let query = [("dry_run", if args.dry_run { "true" } else { "false" })];
    let response =
        process::block_on_current_thread(admin.send_body(method, "/config", &query, document.into()))?;
    let response = response.with_context(|| format!("failed to apply {}", escape(&args.file)))?;
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (changes, nodes) = (list(&response["changes"]), list(&response["nodes"]));
    let mut lines = Vec::new();
    for change in &changes {
        lines.push(format!("{} {}", text(&change["entry"]), text(&change["action"])));
        for key in list(&change["keys"]) {
            let side = |sign, side| Some(format!("  {sign} {}: {}", text(&key["key"]), key.get(side)?));
            lines.extend([side('-', "before"), side('+', "after")].into_iter().flatten());
        }
    }
    lines.extend(weakened_guards(&response));
    let failed: Vec<_> = nodes.iter().filter(|node| node["applied"] != true).collect();
    lines.extend(failed.iter().map(|node| {
        format!("warning: node {} did not confirm: {}", text(&node["id"]), text(&node["error"]))
    }));
    let count = match changes.len() {
        0 => "no changes".to_owned(),
        1 => "1 change".to_owned(),
        count => format!("{count} changes"),
    };
    lines.push(match args.dry_run {
        true => format!("{count} (dry run)"),
        false => format!(
            "{count}; revision {} is in effect on {} of {} nodes",
            text(&response["revision"]),
            nodes.len() - failed.len(),
            nodes.len()
        ),
    });
    process::print(lines.iter().map(|line| format!("{}\n", escape(line))).collect::<String>().as_bytes())?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn read(file: &str) -> anyhow::Result<Vec<u8>> {
    let (mut document, limit) = (Vec::new(), MAX_BYTES as u64 + 1);
    match file {
        "-" => std::io::stdin().take(limit).read_to_end(&mut document)?,
        path => std::fs::File::open(path)?.take(limit).read_to_end(&mut document)?,
    };
    if document.len() > MAX_BYTES {
        bail!("is larger than the limit of {} MiB", MAX_BYTES >> 20);
    }
    Ok(document)
}
