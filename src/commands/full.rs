//! The commands of the full build.

use std::process::ExitCode;

use clap::Subcommand;

use super::{
    agent, agents, apply, cert, cluster, config, doctor, drain, events, explain, export, forward, init,
    migrate, plugin, reload, requests, server, shell, status, token, tunnels,
};
#[cfg(unix)]
use super::{bench, demo, service, top};

/// Each command's help is the doc comment of its type, in the command's own file.
#[derive(Subcommand)]
pub(super) enum Command {
    Server(server::Args),
    Agent(agent::Args),
    #[command(subcommand)]
    Forward(forward::Command),
    Status(status::Args),
    #[cfg(unix)]
    Top(top::Args),
    Agents(agents::Args),
    Explain(explain::Args),
    Events(events::Args),
    Requests(requests::Args),
    Replay(requests::ReplayArgs),
    #[command(subcommand)]
    Doctor(doctor::Command),
    #[cfg(unix)]
    Demo(demo::Args),
    #[command(subcommand)]
    Config(config::Command),
    Init(init::Args),
    Reload(reload::Args),
    Apply(apply::Args),
    Export(export::Args),
    Drain(drain::Args),
    Tunnels(tunnels::Args),
    #[command(subcommand)]
    Token(token::Command),
    #[command(subcommand)]
    Cluster(cluster::Command),
    #[command(subcommand)]
    Cert(cert::Command),
    #[cfg(unix)]
    #[command(subcommand)]
    Service(service::Command),
    Migrate(migrate::Args),
    #[command(subcommand)]
    Plugin(plugin::Command),
    #[cfg(unix)]
    #[command(subcommand)]
    Bench(bench::Command),
    Completions(shell::CompletionsArgs),
    Man(shell::ManArgs),
}

/// Runs `command`. `piko` builds the whole command line, for completions and man pages.
pub(super) fn dispatch(command: Command, piko: fn() -> clap::Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Server(args) => server::run(args),
        Command::Agent(args) => agent::run(args),
        Command::Forward(command) => forward::run(command),
        Command::Status(args) => status::run(args),
        #[cfg(unix)]
        Command::Top(args) => top::run(args),
        Command::Agents(args) => agents::run(args),
        Command::Explain(args) => explain::run(args),
        Command::Events(args) => events::run(args),
        Command::Requests(args) => requests::run(args),
        Command::Replay(args) => requests::replay(&args),
        Command::Doctor(command) => doctor::run(command),
        #[cfg(unix)]
        Command::Demo(args) => demo::run(&args),
        Command::Config(command) => config::run(command),
        Command::Init(args) => init::run(args),
        Command::Apply(args) => apply::run(args),
        Command::Export(args) => export::run(args),
        Command::Reload(args) => reload::run(args),
        Command::Drain(args) => drain::run(args),
        Command::Tunnels(args) => tunnels::run(args),
        Command::Token(command) => token::run(command),
        Command::Cluster(command) => cluster::run(command),
        Command::Cert(command) => cert::run(command),
        #[cfg(unix)]
        Command::Service(command) => service::run(command),
        Command::Migrate(args) => migrate::run(&args),
        Command::Plugin(command) => plugin::run(command),
        #[cfg(unix)]
        Command::Bench(command) => bench::run(command),
        Command::Completions(args) => shell::completions(&args, piko()),
        Command::Man(args) => shell::man(&args, piko()),
    }
}
