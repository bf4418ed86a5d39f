//! The command line: one module per command. Shared code is in `client` and `support`. `full` lists the commands of the
//! default build, and `agent_only` those of a build without the `server` feature.

mod agent;
mod client;
mod config;
mod doctor;
mod forward;
mod migrate;
mod requests;
#[cfg(unix)]
mod service;
mod shell;
mod support;

#[cfg(feature = "server")]
mod agents;
#[cfg(feature = "server")]
mod apply;
#[cfg(all(unix, feature = "server"))]
mod bench;
#[cfg(feature = "server")]
mod cert;
#[cfg(feature = "server")]
mod cluster;
#[cfg(all(unix, feature = "server"))]
mod demo;
#[cfg(feature = "server")]
mod drain;
#[cfg(feature = "server")]
mod events;
#[cfg(feature = "server")]
mod explain;
#[cfg(feature = "server")]
mod export;
#[cfg(feature = "server")]
mod full;
#[cfg(feature = "server")]
mod init;
#[cfg(feature = "server")]
mod plugin;
#[cfg(feature = "server")]
mod policy_cases;
#[cfg(feature = "server")]
mod reload;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod status;
#[cfg(feature = "server")]
mod token;
#[cfg(all(unix, feature = "server"))]
mod top;
#[cfg(feature = "server")]
mod tunnels;

#[cfg(not(feature = "server"))]
mod agent_only;
#[cfg(not(feature = "server"))]
mod token {
    pub(super) mod show;
}

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use piko_agent::AgentError;
use piko_config::ConfigError;

#[cfg(not(feature = "server"))]
use agent_only::{Command, dispatch};
use client::error::ClientError;
#[cfg(feature = "server")]
use full::{Command, dispatch};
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
    after_help = format!(
        "Examples: piko server                 # run a node on this machine\n          \
                   piko agent http 3000        # share a local port through it\n          \
                   piko init -h                # set up a public server\n{}",
        support::exit::HELP
    )
)]
struct Piko {
    /// Print version
    #[arg(short = 'V', short_alias = 'v', long, action = clap::ArgAction::Version)]
    version: (),
    #[command(subcommand)]
    command: Command,
}

/// Parses the command line, runs the command and returns its exit code.
pub(crate) fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let switch = |arg: OsString| match arg.to_str() {
        // Piko in Go accepts an explicit value for this switch.
        Some("--config.expand-env=true") => vec!["--config.expand-env".into()],
        // A released switch, so its scope is a positional argument.
        Some(both @ ("--admin=read" | "--admin=write")) => both.split('=').map(OsString::from).collect(),
        _ => vec![arg],
    };
    let args: Vec<OsString> = args.into_iter().flat_map(switch).collect();
    // The first SIGHUP may arrive while the arguments and configuration are still being read.
    #[cfg(unix)]
    if args
        .get(1)
        .is_some_and(|command| command == "server" || command == "agent" && !crate::signal::has_terminal())
    {
        crate::signal::ignore_early_hangups();
    }
    #[cfg(not(feature = "server"))]
    agent_only::reject_server_command(&args).unwrap_or_else(|e| e.exit());
    // On a usage error, clap prints the message and exits with 2.
    let matches = parse(&args);
    if matches.as_ref().is_err_and(|e| e.kind() == clap::error::ErrorKind::DisplayHelp)
        && let Some(at) = args.iter().position(|arg| arg == "-h")
    {
        let help = support::short_help::render(command(), args.get(1..at).unwrap_or_default());
        let _ = std::io::stdout().write_all(help.as_bytes());
        return ExitCode::SUCCESS;
    }
    let matches = matches.unwrap_or_else(|e| support::suggest::with_suggestion(e, &args).exit());
    let cli = Piko::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    match dispatch(cli.command, command) {
        Ok(code) => code,
        Err(error) => {
            // Flush the log so that earlier lines appear before the error.
            drop(crate::log::Flush);
            let mut stderr = std::io::stderr();
            let message = support::process::error_chain(&error);
            let _ = writeln!(stderr, "error: {message}{}", permission_hint(&error, is_service()));
            ExitCode::from(exit_code(&error))
        }
    }
}

fn parse(args: &[OsString]) -> Result<clap::ArgMatches, clap::Error> {
    let mut command = command();
    let matches = command.try_get_matches_from_mut(args)?;
    support::repeated::check(&command, args)?;
    Ok(matches)
}

/// Whether systemd started this process directly (systemd.exec(5)).
fn is_service() -> bool {
    std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

/// A hint for a systemd service that cannot read a file: it runs as its own user, while keys and tokens belong to root.
fn permission_hint(error: &anyhow::Error, is_service: bool) -> &'static str {
    let is_about_port = error.chain().any(|cause| {
        support::gateway::is_port_error(cause)
            || matches!(cause.downcast_ref::<AgentError>(), Some(AgentError::Bind { .. }))
    });
    // Released error types keep only the text of the operating system's error.
    match is_service && !is_about_port && format!("{error:#}").contains("Permission denied") {
        true => {
            " (this service runs as its own user: pass the file with LoadCredential= in its unit, which for a \
                cluster secret is done by running `piko service install server` again; see docs/guides/systemd.md)"
        }
        false => "",
    }
}

/// Maps an error to an exit code.
fn exit_code(error: &anyhow::Error) -> u8 {
    let of = |cause: &(dyn std::error::Error + 'static)| {
        let agent = cause.downcast_ref::<AgentError>();
        let client = cause.downcast_ref::<ClientError>();
        if support::gateway::is_config_error(cause)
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
    let command = Piko::command();
    #[cfg(not(feature = "server"))]
    let command = agent_only::with_help(command);
    support::help::with_layout(command)
}

#[cfg(test)]
mod tests {
    use super::{AgentError, permission_hint};

    #[test]
    fn unreadable_file_in_a_service_gets_a_hint() {
        let message =
            "failed to run server: cluster.secret_file: /etc/piko/secret: Permission denied (os error 13)";
        let error = anyhow::Error::msg(message);
        assert!(permission_hint(&error, true).contains("LoadCredential="));
        assert_eq!(permission_hint(&error, false), "");
        let source = std::io::Error::other("Permission denied");
        let error = AgentError::Bind { key: "addr".into(), addr: ":443".into(), source };
        assert_eq!(permission_hint(&error.into(), true), "");
    }
}
