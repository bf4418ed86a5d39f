//! The `piko agents` command.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use hyper::Method;
use serde_json::{Value, json};

use super::support::table::{Look, table};
use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::process;

/// The page size for `--all`, which is the largest that a node allows.
const MAX_LIMIT: &str = "1000";
/// The last second that RFC 3339 can express.
const MAX_TIME: u64 = 253_402_300_799;

/// List the agents that are connected to any node.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko agents --tenant acme --label region=eu\n          \
                  piko agents --all --json\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// Only agents with this text in their name, endpoints, labels, subject, tenant, version, platform or ID.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Only agents with this name.
    #[arg(long)]
    name: Option<String>,
    /// Only this tenant's agents.
    #[arg(long)]
    tenant: Option<String>,
    /// Only agents whose token has this subject.
    #[arg(long)]
    subject: Option<String>,
    /// Only agents with this label. Repeatable; all must match.
    #[arg(long, value_name = "KEY[=VALUE]")]
    label: Vec<String>,
    /// Only agents of this version.
    #[arg(long = "version", id = "agent_version", value_name = "VERSION")]
    version: Option<String>,
    /// Agents per page, up to 1000. Default: 100.
    #[arg(long, value_name = "N")]
    limit: Option<String>,
    /// Continue after the page that printed this cursor.
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    /// List all pages.
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    let limit = args.limit.or_else(|| args.all.then(|| MAX_LIMIT.to_owned()));
    let filters = [
        ("find", &args.find),
        ("name", &args.name),
        ("tenant", &args.tenant),
        ("subject", &args.subject),
        ("version", &args.version),
        ("limit", &limit),
    ];
    let filters = filters.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));
    let query: Vec<_> = filters.chain(args.label.iter().map(|label| ("label", label.as_str()))).collect();
    let page = process::block_on_current_thread(fetch(&admin, &query, args.after, args.all))??;
    let mut rows: Vec<_> = page["agents"].as_array().into_iter().flatten().map(row).collect();
    for column in ["tenant", "subject", "labels", "expires"] {
        if rows.iter().all(|row| row[column].is_null() || row[column] == json!({})) {
            for row in rows.iter_mut().filter_map(Value::as_object_mut) {
                row.retain(|name, _| name != column);
            }
        }
    }
    let shown = match args.json {
        true => crate::json::pretty(&page)?,
        false if rows.is_empty() => "no agent matches\n".to_owned(),
        false => table(&rows.into(), Look::of_stdout()),
    };
    process::print(shown.as_bytes())?;
    let mut stderr = std::io::stderr();
    for node in page["unresponsive"].as_array().into_iter().flatten() {
        let _ = writeln!(stderr, "warning: node {node} did not respond, so its tunnels are missing");
    }
    if !page["next"].is_null() && !args.json {
        let _ = writeln!(stderr, "more agents follow: use --all, or --after {}", page["next"]);
    }
    Ok(ExitCode::SUCCESS)
}

/// Fetches one page, or all as one.
async fn fetch(
    admin: &Admin,
    query: &[(&str, &str)],
    mut after: Option<String>,
    all: bool,
) -> anyhow::Result<Value> {
    let mut agents = Vec::new();
    let mut missing = Vec::new();
    loop {
        let query: Vec<_> =
            query.iter().copied().chain(after.as_deref().map(|cursor| ("after", cursor))).collect();
        let mut page = admin
            .send(Method::GET, "/status/cluster/agents", &query)
            .await
            .context("failed to list agents")?;
        agents
            .append(page["agents"].as_array_mut().context("response has no agents; is this an admin port?")?);
        for node in page["unresponsive"].as_array().into_iter().flatten() {
            missing.extend((!missing.contains(node)).then(|| node.clone()));
        }
        let next = page["next"].as_str().map(str::to_owned);
        if !all || next.is_none() || next == after {
            return Ok(json!({ "agents": agents, "next": next, "unresponsive": missing }));
        }
        after = next;
    }
}

fn row(agent: &Value) -> Value {
    let tunnels = agent["tunnels"].as_array().map_or(&[][..], Vec::as_slice);
    let mut endpoints = agent["endpoints"].as_array().cloned().unwrap_or_default();
    endpoints.extend(
        agent["more_endpoints"].as_u64().filter(|more| *more > 0).map(|more| json!(format!("+{more}"))),
    );
    let expiry =
        agent["token_expires_at"].as_u64().map(|at| UNIX_EPOCH + Duration::from_secs(at.min(MAX_TIME)));
    json!({
        "name": if agent["name"].is_null() { &agent["agent_id"] } else { &agent["name"] },
        "tenant": agent["tenant"],
        "subject": agent["subject"],
        "labels": agent["labels"],
        "version": agent["version"],
        "platform": agent["platform"],
        "id": agent["agent_id"],
        "endpoints": endpoints,
        "tunnels": match tunnels.iter().filter(|tunnel| tunnel["suspended"] == true).count() {
            0 => json!(tunnels.len()),
            suspended => json!(format!("{} ({suspended} suspended)", tunnels.len())),
        },
        "connected": agent["connected_at"],
        "expires": expiry.map(|at| humantime::format_rfc3339_seconds(at).to_string()),
        "in": size(&agent["bytes_in"]),
        "out": size(&agent["bytes_out"]),
    })
}

fn size(bytes: &Value) -> String {
    let bytes = bytes.as_u64().unwrap_or_default();
    match bytes.checked_ilog2().unwrap_or(0).min(40) / 10 {
        0 => format!("{bytes} B"),
        power => format!(
            "{:.1} {}",
            bytes as f64 / (1_u64 << (10 * power)) as f64,
            ["KiB", "MiB", "GiB", "TiB"][power as usize - 1]
        ),
    }
}
