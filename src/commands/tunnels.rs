//! The `piko tunnels` command.

use std::process::ExitCode;

use hyper::Method;

use super::support::table::{Look, table};
use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::client::responder::SEE_CLUSTER;
use crate::commands::support::process;

/// List a node's tunnels, or make an agent reconnect.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko tunnels --node piko-1-abcdefg\n          \
                  PIKO_STATUS_TOKEN=… piko tunnels kick 7\n\
                  A kicked agent opens a new tunnel first, and finishes in-flight requests on the old one.\n\
                  Exit codes: 1 no such tunnel, 69 node unreachable, 77 token missing or rejected")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List tunnels with their agent, endpoints and round-trip time (the default).
    List,
    /// Make an agent reconnect to another node, or to this one if there is no other.
    #[command(after_help = "Example: piko tunnels kick 7")]
    Kick {
        /// ID of the tunnel, as listed by `piko tunnels`.
        id: u64,
    },
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    if let Some(Command::Kick { id }) = args.command {
        let id = id.to_string();
        process::block_on_current_thread(admin.send(Method::POST, "/tunnels/kick", &[("id", &id)]))??;
        process::print(format!("tunnel {id}: asked its agent to reconnect\n").as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let (tunnels, responder) =
        process::block_on_current_thread(admin.get_with_responder("/status/upstream/tunnels"))??;
    let shown = match args.json {
        true => crate::json::pretty(&tunnels)?,
        false if tunnels.as_array().is_some_and(Vec::is_empty) => {
            "no agent has a tunnel to this node\n".to_owned()
        }
        false => table(&tunnels, Look::of_stdout()),
    };
    process::print(shown.as_bytes())?;
    responder.print_note(SEE_CLUSTER);
    Ok(ExitCode::SUCCESS)
}
