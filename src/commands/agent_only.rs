//! The commands of the agent-only build, and its error for the others.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Subcommand;
use clap::error::ErrorKind;

#[cfg(unix)]
use super::service;
use super::support::{exit, gateway};
use super::{agent, config, doctor, forward, migrate, requests, shell, token};

/// The commands that only the full build has. tests/agent-only checks that none is missing.
const SERVER_COMMANDS: &[&[&str]] = &[
    &["agents"],
    &["apply"],
    &["export"],
    &["bench"],
    &["cert"],
    &["cluster"],
    &["config", "test"],
    &["demo"],
    &["doctor", "server"],
    &["drain"],
    &["events"],
    &["explain"],
    &["init"],
    &["plugin"],
    &["reload"],
    &["server"],
    &["status"],
    &["token", "key"],
    &["token", "new"],
    &["token", "revocations"],
    &["token", "revoke"],
    &["token", "verify"],
    &["top"],
    &["tunnels"],
];

// Descriptions are repeated here only if the full build's mention nodes.
#[derive(Subcommand)]
pub(super) enum Command {
    Agent(agent::Args),
    #[command(subcommand)]
    Forward(forward::Command),
    Requests(requests::Args),
    Replay(requests::ReplayArgs),
    /// Diagnose an agent: DNS, ports, TLS, clocks, tunnels and services.
    #[command(
        subcommand,
        after_help = "Example: piko doctor agent --connect.url https://tunnel.example.com --json\n\
                      Exit codes: 0 no problems (there may be warnings), 1 problems found, 78 invalid configuration"
    )]
    Doctor(doctor::Command),
    /// Check, print and save configuration.
    #[command(subcommand)]
    Config(config::Command),
    /// Inspect authentication tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Run an agent as a systemd service.
    #[cfg(unix)]
    #[command(subcommand)]
    Service(service::Command),
    #[command(after_help = "Examples: piko migrate old.yaml --out agent.yaml\n          \
                            piko migrate frpc.toml --out agent.yaml")]
    Migrate(migrate::Args),
    Completions(shell::CompletionsArgs),
    Man(shell::ManArgs),
}

#[derive(Subcommand)]
pub(super) enum TokenCommand {
    Show(token::show::Args),
}

/// Runs `command`. `piko` builds the whole command line, for completions and man pages.
pub(super) fn dispatch(command: Command, piko: fn() -> clap::Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Agent(args) => agent::run(args),
        Command::Forward(command) => forward::run(command),
        Command::Requests(args) => requests::run(args),
        Command::Replay(args) => requests::replay(&args),
        Command::Doctor(command) => doctor::run(command),
        Command::Config(command) => config::run(command),
        Command::Token(TokenCommand::Show(args)) => token::show::run(&args),
        #[cfg(unix)]
        Command::Service(command) => service::run(command),
        Command::Migrate(args) => migrate::run(&args),
        Command::Completions(args) => shell::completions(&args, piko()),
        Command::Man(args) => shell::man(&args, piko()),
    }
}

/// Returns a usage error for a command of the full build, which clap would take for a typo.
pub(super) fn reject_server_command(args: &[OsString]) -> Result<(), clap::Error> {
    let words: Vec<&str> =
        args.iter().skip(1).map_while(|arg| arg.to_str()).filter(|word| *word != "help").collect();
    let Some(command) = SERVER_COMMANDS.iter().find(|command| words.starts_with(command)) else {
        return Ok(());
    };
    gateway::require(format_args!("`piko {}` is not available", command.join(" ")))
        .map_err(|e| clap::Error::raw(ErrorKind::InvalidSubcommand, format!("{e}\n")))
}

/// Replaces the help that would point to server commands.
pub(super) fn with_help(piko: clap::Command) -> clap::Command {
    let example = |command: clap::Command| match command.get_name() {
        "check" => command.after_help("Example: piko config check --live /etc/piko/agent.yaml"),
        "print" => command.after_help("Example: piko config print --effective -- --config.path agent.yaml"),
        _ => command,
    };
    piko.about("The agent-only build of Piko: exposes local services through outbound tunnels to a cluster of nodes.")
        .after_help(format!(
            "Example: piko agent http my-endpoint 4000 --connect.url https://tunnel.example.com\n{}", exit::HELP
        ))
        .mut_subcommands(|command| match command.get_name() {
            "config" => command.mut_subcommands(example),
            _ => command,
        })
}
