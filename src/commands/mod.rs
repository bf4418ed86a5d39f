//! The command line: one module per command. Shared code is in `client` and `support`.

mod agent;
#[cfg(unix)]
mod bench;
mod cert;
mod client;
mod cluster;
mod config;
#[cfg(unix)]
mod demo;
mod doctor;
mod drain;
mod events;
mod explain;
mod forward;
mod init;
mod migrate;
mod plugin;
mod policy_cases;
mod reload;
mod requests;
mod server;
#[cfg(unix)]
mod service;
mod shell;
mod status;
mod support;
mod token;
#[cfg(unix)]
mod top;
mod tunnels;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use piko_agent::AgentError;
use piko_config::ConfigError;
use piko_gateway::StartError;

use client::error::ClientError;
use support::exit::{BAD_CONFIG, BadConfig, NOT_PERMITTED, NotPermitted, UNREACHABLE};

/// Exit code for any other failure.
const FAILED: u8 = 1;

/// A tunneling gateway: services behind NAT open outbound tunnels, and a cluster of nodes routes traffic to them.
#[derive(Parser)]
#[command(
    name = "piko",
    version,
    disable_version_flag = true,
    args_override_self = true,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 69 unreachable, 77 not permitted, 78 invalid configuration.\n\
        To get started: piko server, then piko agent http my-endpoint 4000, then piko status endpoints."
)]
struct Piko {
    /// Print version
    #[arg(short = 'V', short_alias = 'v', long, action = clap::ArgAction::Version)]
    version: (),
    #[command(subcommand)]
    command: Command,
}

/// Each command's help is the doc comment of its type, in the command's own file.
#[derive(Subcommand)]
enum Command {
    Server(server::Args),
    Agent(agent::Args),
    #[command(subcommand)]
    Forward(forward::Command),
    Status(status::Args),
    #[cfg(unix)]
    Top(top::Args),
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

/// Parses the command line, runs the command and returns its exit code.
pub(crate) fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    // Piko in Go accepts an explicit value for this switch.
    let switch =
        |arg: OsString| if arg == "--config.expand-env=true" { "--config.expand-env".into() } else { arg };
    let args: Vec<OsString> = args.into_iter().map(switch).collect();
    // The first SIGHUP may arrive while the arguments and configuration are still being read.
    #[cfg(unix)]
    if args.get(1).is_some_and(|command| command == "server") {
        crate::signal::ignore_early_hangups();
    }
    // On a usage error, clap prints the message and exits with 2.
    let matches = command().try_get_matches_from(&args);
    let matches = matches.unwrap_or_else(|e| support::suggest::with_suggestion(e, &args).exit());
    let cli = Piko::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    let result = match cli.command {
        Command::Server(args) => server::run(args),
        Command::Agent(args) => agent::run(args),
        Command::Forward(command) => forward::run(command),
        Command::Status(args) => status::run(args),
        #[cfg(unix)]
        Command::Top(args) => top::run(args),
        Command::Explain(args) => explain::run(args),
        Command::Events(args) => events::run(args),
        Command::Requests(args) => requests::run(args),
        Command::Replay(args) => requests::replay(&args),
        Command::Doctor(command) => doctor::run(command),
        #[cfg(unix)]
        Command::Demo(args) => demo::run(&args),
        Command::Config(command) => config::run(command),
        Command::Init(args) => init::run(args),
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
        Command::Completions(args) => shell::completions(&args, self::command()),
        Command::Man(args) => shell::man(&args, self::command()),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            // Flush the log so that earlier lines appear before the error.
            drop(crate::log::Flush);
            let (mut stderr, message) = (std::io::stderr(), support::process::error_chain(&error));
            let _ = writeln!(stderr, "error: {message}{}", permission_hint(&message, is_service()));
            ExitCode::from(exit_code(&error))
        }
    }
}

/// Whether systemd started this process directly (systemd.exec(5)).
fn is_service() -> bool {
    std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

/// A hint for a systemd service that cannot read a file: it runs as its own user, while keys and tokens belong to root.
fn permission_hint(message: &str, is_service: bool) -> &'static str {
    match is_service && message.contains("Permission denied") && !message.contains("cannot listen") {
        true => {
            " (this service runs as its own user: pass the file with LoadCredential= in its unit; see \
                docs/guides/systemd.md)"
        }
        false => "",
    }
}

/// Maps an error to an exit code.
fn exit_code(error: &anyhow::Error) -> u8 {
    let of = |cause: &(dyn std::error::Error + 'static)| {
        let start = cause.downcast_ref::<StartError>().is_some_and(StartError::is_config);
        let agent = cause.downcast_ref::<AgentError>();
        let client = cause.downcast_ref::<ClientError>();
        if start
            || cause.is::<ConfigError>()
            || cause.is::<BadConfig>()
            || agent.is_some_and(AgentError::is_config)
        {
            Some(BAD_CONFIG)
        } else if cause.is::<NotPermitted>()
            || agent.is_some_and(AgentError::is_not_permitted)
            || client.is_some_and(ClientError::is_not_permitted)
        {
            Some(NOT_PERMITTED)
        } else if agent.is_some_and(AgentError::is_unreachable)
            || client.is_some_and(ClientError::is_unreachable)
        {
            Some(UNREACHABLE)
        } else {
            None
        }
    };
    error.chain().find_map(of).unwrap_or(FAILED)
}

fn command() -> clap::Command {
    support::help::with_layout(Piko::command())
}

#[cfg(test)]
mod tests {
    use super::permission_hint;

    #[test]
    fn unreadable_file_in_a_service_gets_a_hint() {
        let message =
            "failed to run server: cluster.secret_file: /etc/piko/secret: Permission denied (os error 13)";
        assert!(permission_hint(message, true).contains("LoadCredential="));
        assert_eq!(permission_hint(message, false), "");
        assert_eq!(permission_hint("cannot listen on :443: Permission denied (os error 13)", true), "");
    }
}
