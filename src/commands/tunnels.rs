//! `piko tunnels`: the tunnels of a node's agents, and an end in good order for one of them.

use std::process::ExitCode;

use hyper::Method;

use crate::commands::admin::{Admin, AdminArgs};
use crate::commands::process;
use crate::commands::table::{Look, table};

/// Show the tunnels of a node's agents, or have one agent connect anew.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko tunnels --node piko-1-abcdefg\n          \
                  PIKO_STATUS_TOKEN=… piko tunnels kick 7\n\
                  An agent that is kicked opens its new tunnel first, and finishes what it has on the old one.\n\
                  Exit codes: 1 no such tunnel, 69 no node answers, 77 the port wants a token or refuses it")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// For programs.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Each with its agent, endpoints and round trip (the default).
    List,
    /// Send an agent to another node, or back to this one where there is no other.
    #[command(after_help = "Example: piko tunnels kick 7")]
    Kick {
        /// The tunnel's number, as `piko tunnels` shows it.
        id: u64,
    },
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    if let Some(Command::Kick { id }) = args.command {
        let id = id.to_string();
        process::block_on_one(admin.send(Method::POST, "/tunnels/kick", &[("id", &id)]))??;
        process::print(format!("tunnel {id}: its agent is told to connect anew\n").as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let tunnels = process::block_on_one(admin.ask("/status/upstream/tunnels"))??;
    let shown = match args.json {
        true => crate::json::pretty(&tunnels)?,
        false if tunnels.as_array().is_some_and(Vec::is_empty) => {
            "no agent has a tunnel to this node\n".to_owned()
        }
        false => table(&tunnels, Look::of_stdout()),
    };
    process::print(shown.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
