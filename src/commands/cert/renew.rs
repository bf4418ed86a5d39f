//! The `piko cert renew` command.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hyper::Method;
use piko_units::unix_time;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::time::timestamp;
use crate::commands::support::{process, secrets};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Have a node replace an ACME certificate and its key now, and wait for the result.
#[derive(clap::Args)]
#[command(after_help = "Example: PIKO_STATUS_TOKEN=… piko cert renew app.example.com\n\
                  The node retries a failed renewal, and the other nodes copy the new certificate. The old one is not revoked.")]
pub(crate) struct Args {
    /// A name from `piko status certificates`.
    name: String,
    /// How long to wait for the new certificate.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = secrets::parse_lifetime)]
    timeout: Duration,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    let renewed = process::block_on_current_thread(renew(admin, &args.name, args.timeout))??;
    let expiry = timestamp(renewed["expires_at"].as_u64().unwrap_or_default());
    process::print(format!("renewed {}, valid until {expiry}\n", args.name).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the status of the new certificate.
async fn renew(mut admin: Admin, name: &str, timeout: Duration) -> anyhow::Result<Value> {
    let response = admin.send(Method::POST, "/certificates/renew", &[("name", name)]).await?;
    admin.pin_to_node(
        response["node"].as_str().context("the response names no node; is this an admin port?")?,
    );
    let before = &response["certificate"];
    let start = Instant::now();
    if before["renew_at"].as_u64().unwrap_or_default() > unix_time().saturating_add(timeout).as_secs() {
        bail!("the certificate authority has requested a pause: {}", failure(before));
    }
    while start.elapsed() < timeout {
        sleep(POLL_INTERVAL).await;
        let list = admin.get("/status/certificates").await?;
        let mut entries = list.as_array().into_iter().flatten();
        let now = entries.find(|entry| entry["name"] == before["name"] && entry["source"] == "acme");
        let now = now.context("the node no longer needs this certificate")?;
        if now["issued_at"] != before["issued_at"] {
            return Ok(now.clone());
        }
        if now["failures"].as_u64() > before["failures"].as_u64() {
            bail!("the order failed: {}", failure(now));
        }
    }
    bail!("no new certificate within --timeout; the node keeps trying, see `piko status certificates`")
}

fn failure(entry: &Value) -> String {
    let error = piko_config::escape(entry["error"].as_str().unwrap_or("rate limited"));
    format!("{error}; the node retries at {}", timestamp(entry["renew_at"].as_u64().unwrap_or_default()))
}
