//! `piko doctor`: what a node or an agent needs of the world, tried one thing after the other, each finding with its cure.

mod agent;
mod common;
mod idle;
mod net;
mod public;
mod report;
mod server;

use std::process::ExitCode;

use piko_agent::config::AgentConfig;
use piko_config::Flags;
use piko_gateway::config::Config;
use piko_units::{ConfigSpec, HumanDuration};

use crate::commands::process;

/// Try what a node or an agent needs of the world: names, ports, TLS, clocks, balancers, limits.
#[derive(clap::Subcommand)]
#[command(
    after_help = "Takes the flags, variables and file of the command it is for. Changes and registers nothing, but for what --idle says.\n\
                  Examples: piko doctor server --config.path server.yaml\n          \
                  piko doctor agent --connect.url https://tunnel.example.com --json\n\
                  Exit codes: 0 nothing is wrong (there may be warnings), 1 something is, 78 the configuration is"
)]
pub(crate) enum Command {
    /// For a node: before it starts, or while it runs.
    Server {
        /// Have an answer to clients pause for so long, too: does a balancer before the node cut it? For that time an endpoint
        /// `piko-doctor-idle` is registered.
        #[arg(long, value_name = "TIME")]
        idle: Option<HumanDuration>,
        #[command(flatten)]
        args: Args<Config>,
    },
    /// For an agent: the way to the nodes, and to its services.
    Agent(Args<AgentConfig>),
}

#[derive(clap::Args)]
pub(crate) struct Args<T: ConfigSpec> {
    /// For programs.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    flags: Flags<T>,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (report, json) = match command {
        Command::Agent(Args { json, flags }) => {
            (process::block_on(agent::examine(&process::load(&flags)?))?, json)
        }
        Command::Server { idle, args: Args { json, flags } } => {
            let silent = idle.map(HumanDuration::get);
            (process::block_on(server::examine(&process::load(&flags)?, silent))?, json)
        }
    };
    let shown = match json {
        true => crate::json::pretty(&report)?,
        false => report.told(),
    };
    process::print(shown.as_bytes())?;
    Ok(ExitCode::from(u8::from(!report.is_well())))
}
