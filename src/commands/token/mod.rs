//! The `piko token` command: key generation, and signing, decoding, verification and revocation of tokens.

mod file;
mod key;
mod new;
mod revocations;
mod revoke;
mod show;
mod verify;

use std::process::ExitCode;

use clap::Subcommand;

/// Create, inspect, verify and revoke authentication tokens.
#[derive(Subcommand)]
#[command(after_help = "Example:\n  \
                  piko token key agents.key                                    # a secret shared with the nodes\n  \
                  piko token new --key-file agents.key --endpoints my-endpoint --out agent.token\n  \
                  piko agent http my-endpoint 4000 --connect.token-file agent.token")]
pub(crate) enum Command {
    Key(key::Args),
    New(new::Args),
    Show(show::Args),
    Verify(verify::Args),
    Revoke(revoke::Args),
    Revocations(revocations::Args),
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Key(args) => key::run(&args),
        Command::New(args) => new::run(&args),
        Command::Show(args) => show::run(&args),
        Command::Verify(args) => verify::run(args),
        Command::Revoke(args) => revoke::run(args),
        Command::Revocations(args) => revocations::run(args),
    }
}
