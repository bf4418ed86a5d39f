//! The `piko doctor` command: environment checks for a node or an agent, with a hint for each problem.

mod agent;
mod common;
mod discovery;
#[cfg(feature = "server")]
mod dynamic;
mod listeners;
mod net;
mod report;

#[cfg(feature = "server")]
mod cluster;
#[cfg(feature = "server")]
mod gossip;
#[cfg(feature = "server")]
mod hosts;
#[cfg(feature = "server")]
mod idle;
#[cfg(feature = "server")]
mod join;
#[cfg(feature = "server")]
mod logins;
#[cfg(feature = "server")]
mod public;
#[cfg(feature = "server")]
mod scrape;
#[cfg(feature = "server")]
mod server;

use std::process::ExitCode;

use piko_agent::config::AgentConfig;
use piko_config::Flags;
use piko_units::ConfigSpec;

use crate::commands::support::process;
use crate::commands::support::saved_connection::SavedConnection;

/// Diagnose a node or an agent: DNS, ports, TLS, clocks, load balancers and limits.
#[derive(clap::Subcommand)]
#[command(
    after_help = "Accepts the same configuration as the command being checked. Changes nothing, except that --idle registers an endpoint.\n\
                  Examples: piko doctor server --config.path server.yaml\n          \
                  piko doctor agent --connect.url https://tunnel.example.com --json\n\
                  Exit codes: 0 no problems (there may be warnings), 1 problems found, 78 invalid configuration"
)]
pub(crate) enum Command {
    /// Check a node, before it starts or while it runs.
    #[cfg(feature = "server")]
    Server {
        /// Also check that the load balancer keeps a response open that is idle for this long. Registers the endpoint
        /// `piko-doctor-idle` for the duration.
        #[arg(long, value_name = "TIME")]
        idle: Option<piko_units::HumanDuration>,
        #[command(flatten)]
        args: Args<piko_gateway::config::Config>,
    },
    /// Check an agent's connectivity to the nodes and to its services.
    Agent(Args<AgentConfig>),
}

#[derive(clap::Args)]
pub(crate) struct Args<T: ConfigSpec> {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    flags: Flags<T>,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (report, json) = match command {
        Command::Agent(Args { json, flags }) => {
            let has_file = flags.path().is_some();
            let (flags, saved) = SavedConnection::apply(flags)?;
            (process::block_on(agent::check(&process::load(&flags)?, has_file, &saved))?, json)
        }
        #[cfg(feature = "server")]
        Command::Server { idle, args: Args { json, flags } } => {
            let idle_time = idle.map(piko_units::HumanDuration::get);
            let config = process::load(&flags)?;
            let warnings = process::warnings(&flags, &config);
            (process::block_on(server::check(&config, warnings, idle_time))?, json)
        }
    };
    let shown = match json {
        true => crate::json::pretty(&report)?,
        false => report.render(),
    };
    process::print(shown.as_bytes())?;
    Ok(ExitCode::from(u8::from(!report.is_healthy())))
}
