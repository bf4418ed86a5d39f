//! The `piko config` command: validation, default and effective configuration, JSON Schema, and the saved connection.

mod save;
mod section;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use piko_agent::config::{AgentConfig, ForwardConfig};
use piko_config::{self as config, CheckResult, Flags};
use piko_units::ConfigSpec;

#[cfg(feature = "server")]
use crate::commands::policy_cases;
use crate::commands::support::config_kind::Kind;
use crate::commands::support::exit::{BAD_CONFIG, BadConfig};
use crate::commands::support::gateway::{self, Config};
use crate::commands::support::preflight::Preflight;
use crate::commands::support::process;
use crate::commands::support::saved_connection::SavedConnection;

/// Check, test, print and save configuration.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Validate a configuration file and report every error with its location.
    #[command(
        after_help = "Example: piko config check --live /etc/piko/server.yaml && systemctl start piko-server"
    )]
    Check {
        file: String,
        /// Type of configuration; inferred from the keys by default.
        #[arg(long, value_name = "kind")]
        kind: Option<Kind>,
        /// Expand ${VAR} and ${VAR:default} in the file.
        #[arg(long)]
        expand_env: bool,
        /// Also check against this machine: variables that guards need must be set, files must exist, plugins must load, ports must be free and host names should resolve.
        #[arg(long)]
        live: bool,
        /// Also check these entries for the node's dynamic source.
        #[arg(long, value_name = "FILE")]
        document: Option<PathBuf>,
    },
    #[cfg(feature = "server")]
    Test(policy_cases::Args),
    Save(save::Args),
    /// Print every key with its default and description, or the effective configuration.
    #[command(
        after_help = "Example: piko config print --effective server -- --config.path server.yaml --log.level debug"
    )]
    Print {
        #[arg(value_name = "kind", value_enum, default_value_t = Kind::DEFAULT)]
        kind: Kind,
        /// Print the configuration that results from the file, environment variables and flags, with the source of each
        /// value. Secrets are redacted.
        #[arg(long)]
        effective: bool,
        /// The flags of the command, such as --config.path FILE.
        #[arg(last = true, num_args = 0.., requires = "effective")]
        flags: Vec<String>,
    },
    /// Print the JSON Schema, for editors.
    #[command(after_help = "Example: piko config schema agent > agent.schema.json")]
    Schema {
        #[arg(value_name = "kind", value_enum, default_value_t = Kind::DEFAULT)]
        kind: Kind,
    },
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    if let Command::Print { kind: Kind::Server, .. } | Command::Schema { kind: Kind::Server } = command {
        gateway::require("a node's configuration cannot be printed")?;
    }
    let text = match command {
        Command::Check { file, kind, expand_env, live, document } => {
            return check(Path::new(&file), kind, expand_env, live, document.as_deref());
        }
        #[cfg(feature = "server")]
        Command::Test(args) => return policy_cases::run(&args),
        Command::Save(args) => return save::run(&args),
        Command::Print { kind, effective: true, flags } => match kind {
            Kind::Server => config::effective(&parse::<Config>(&flags))?,
            Kind::Agent => config::effective(&SavedConnection::apply(parse(&flags))?.0)?,
            Kind::Forward => config::effective(&parse::<ForwardConfig>(&flags))?,
        },
        Command::Print { kind, .. } => match kind {
            Kind::Server => config::commented::<Config>(),
            Kind::Agent => config::commented::<AgentConfig>(),
            Kind::Forward => config::commented::<ForwardConfig>(),
        },
        Command::Schema { kind } => {
            let schema = match kind {
                Kind::Server => config::schema::<Config>(),
                Kind::Agent => config::schema::<AgentConfig>(),
                Kind::Forward => config::schema::<ForwardConfig>(),
            };
            serde_json::to_string_pretty(&schema)? + "\n"
        }
    };
    process::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Parses the flags of another command, and exits as it would if they are invalid.
fn parse<T: ConfigSpec>(flags: &[String]) -> Flags<T> {
    let argv = std::iter::once("piko").chain(flags.iter().map(String::as_str));
    Flags::parse(argv).unwrap_or_else(|e| e.exit())
}

fn check(
    path: &Path,
    kind: Option<Kind>,
    expand: bool,
    live: bool,
    document: Option<&Path>,
) -> anyhow::Result<ExitCode> {
    match kind.unwrap_or_else(|| Kind::of(path)).supported(path)? {
        #[cfg(not(feature = "server"))]
        Kind::Server => unreachable!("not supported"),
        #[cfg(feature = "server")]
        Kind::Server => {
            let checked = config::check_all::<Config>(path, expand);
            if let Some(config) = &checked.config
                && checked.errors.is_empty()
            {
                super::support::document::compile(config, document)?;
            }
            report(path, live, checked, Preflight::for_server)
        }
        _ if document.is_some() => Err(BadConfig("--document applies only to a node's file".into()).into()),
        Kind::Agent => {
            report(path, live, config::check_all::<AgentConfig>(path, expand), Preflight::for_agent)
        }
        Kind::Forward => {
            report(path, live, config::check_all::<ForwardConfig>(path, expand), Preflight::for_forward)
        }
    }
}

/// Reports validation errors and preflight findings.
fn report<T>(
    path: &Path,
    live: bool,
    checked: CheckResult<T>,
    preflight: impl Fn(&T) -> Preflight,
) -> anyhow::Result<ExitCode> {
    let shown = path.display();
    let mut errors: Vec<String> = checked.errors.iter().map(ToString::to_string).collect();
    let mut warnings = checked.warnings;
    // The file may be meant for a process that has more variables.
    let reports = if live { &mut errors } else { &mut warnings };
    reports.extend(checked.environment_errors.iter().map(ToString::to_string));
    let findings = checked.config.as_ref().map(|config| preflight(config).findings(live)).unwrap_or_default();
    for finding in findings {
        let at = checked.positions.show(&finding.key).unwrap_or_else(|| shown.to_string());
        let message = format!("config: {at}: {}: {}", finding.key, finding.message);
        // A plugin may reject its configuration only because a variable is not set here.
        let lacks_variable = finding.key.starts_with("plugins[") && !checked.environment_errors.is_empty();
        let anywhere = finding.anywhere && !lacks_variable;
        // The file may be meant for another machine, but a port conflict is an error on any.
        match finding.harmless || !(live || anywhere) {
            true => warnings.push(message),
            false => errors.push(message),
        }
    }
    let lines = warnings.iter().map(|message| format!("warning: {}\n", config::escape(message)));
    let lines = lines.chain(errors.iter().map(|message| format!("error: {}\n", config::escape(message))));
    // If stderr is closed, the exit code still carries the result.
    let _ = std::io::stderr().write_all(lines.collect::<String>().as_bytes());
    if errors.is_empty() {
        process::print(format!("{shown}: ok\n").as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    if errors.len() > 1 {
        let _ = writeln!(std::io::stderr(), "{shown}: {} errors", errors.len());
    }
    Ok(ExitCode::from(BAD_CONFIG))
}
