//! The `piko reload` command.

use std::io::Write as _;
use std::process::ExitCode;

use hyper::Method;
use serde_json::Value;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::process;

/// Reload a node's configuration.
#[derive(clap::Args)]
#[command(after_help = "Example: PIKO_STATUS_TOKEN=… piko reload --server.url http://localhost:8002\n\
                  For the reloadable keys, see docs/operate/reload.md. SIGHUP does the same without a token.")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    let response = process::block_on_current_thread(admin.send(Method::POST, "/reload", &[]))??;
    let pending = response["needs_restart"].as_array().into_iter().flatten().filter_map(|key| key.as_str());
    let pending = pending.collect::<Vec<_>>().join(", ");
    let mut output = match pending.as_str() {
        "" => "reloaded\n".to_owned(),
        keys => format!("reloaded; these keys need a restart: {keys}\n"),
    };
    let [tunnels, connections] =
        ["tunnels", "connections"].map(|key| response["closed"][key].as_u64().unwrap_or_default());
    if tunnels + connections > 0 {
        output += &format!(
            "closed {}, whose tenant, key, CA or password was removed\n",
            closed_summary(tunnels, connections)
        );
    }
    output += &warning_lines(&response["key_set_warnings"]);
    for warning in weakened_guards(&response) {
        output += &piko_config::escape(&warning);
        output.push('\n');
    }
    for port in response["port_errors"].as_array().into_iter().flatten() {
        let [endpoint, error] = ["endpoint", "error"].map(|field| port[field].as_str().unwrap_or_default());
        output += &piko_config::escape(&format!(
            "warning: the port of {endpoint} is not open: {error}; the node retries"
        ));
        output.push('\n');
    }
    process::print(output.as_bytes())?;
    // These say nothing about what this reload has changed, so they go to stderr, as in `piko config check`. If that is
    // closed, the node's log still has them.
    let _ = std::io::stderr().write_all(warning_lines(&response["warnings"]).as_bytes());
    Ok(ExitCode::SUCCESS)
}

fn warning_lines(warnings: &Value) -> String {
    let warnings = warnings.as_array().into_iter().flatten().filter_map(Value::as_str);
    warnings.map(|warning| format!("warning: {}\n", piko_config::escape(warning))).collect()
}

/// The counts of a response's `closed`, in words.
pub(super) fn closed_summary(tunnels: u64, connections: u64) -> String {
    format!("{} and {}", plural(tunnels, "tunnel"), plural(connections, "client connection"))
}

pub(super) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A warning for each guard that a response lists as weakened.
pub(super) fn weakened_guards(response: &Value) -> impl Iterator<Item = String> {
    response["weakened_guards"].as_array().into_iter().flatten().map(|guard| {
        let [key, change] = ["key", "change"].map(|field| guard[field].as_str().unwrap_or_default());
        let tenant = guard["tenant"].as_str().map(|id| format!(" (tenant {id})")).unwrap_or_default();
        format!("warning: weakened a guard: {key} {change}{tenant}")
    })
}
