//! The `piko completions` and `piko man` commands.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::Command;
use clap_complete::Shell;

use crate::commands::support::process;

/// Print completions for a shell.
#[derive(clap::Args)]
#[command(
    after_help = "Example: piko completions bash > ~/.local/share/bash-completion/completions/piko\n         \
                  piko completions zsh > \"${fpath[1]}/_piko\""
)]
pub(crate) struct CompletionsArgs {
    shell: Shell,
}

/// Write a man page for each command to a directory.
#[derive(clap::Args)]
#[command(after_help = "Example: piko man ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Output directory; created if missing.
    #[arg(value_name = "DIR")]
    dir: String,
}

pub(crate) fn completions(args: &CompletionsArgs, mut piko: Command) -> anyhow::Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut piko, "piko", &mut script);
    process::print(&script)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn man(args: &ManArgs, piko: Command) -> anyhow::Result<ExitCode> {
    let dir = &args.dir;
    std::fs::create_dir_all(dir).with_context(|| format!("create {dir}"))?;
    clap_mangen::generate_to(piko, dir).with_context(|| format!("write man pages into {dir}"))?;
    Ok(ExitCode::SUCCESS)
}
