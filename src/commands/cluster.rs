//! The `piko cluster secret new` command.

use std::path::Path;
use std::process::ExitCode;

use clap::Subcommand;

use crate::commands::support::{process, secrets};

/// Set up a cluster.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Manage the secret shared by the nodes.
    #[command(subcommand)]
    Secret(SecretCommand),
}

#[derive(Subcommand)]
pub(crate) enum SecretCommand {
    /// Generate a secret and write it to a file readable only by its owner, or to standard output.
    #[command(after_help = "Example: piko cluster secret new /etc/piko/cluster.secret\n         \
                            piko server --cluster.secret-file /etc/piko/cluster.secret")]
    New {
        /// File to create; must not exist.
        file: Option<String>,
    },
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let Command::Secret(SecretCommand::New { file }) = command;
    let secret = secrets::random()? + "\n";
    let text = match file {
        None => secret,
        Some(file) => {
            secrets::write_new(Path::new(&file), &secret, true)?;
            format!("{file}: copy it to all nodes, and start each with --cluster.secret-file {file}\n")
        }
    };
    process::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
