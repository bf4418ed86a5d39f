//! The `piko plugin build` command.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;

use super::project::{self, Project};
use crate::commands::support::process::{self, Printer};

/// Build a plugin project with the toolchain of its language.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin build my-plugin")]
pub(crate) struct Args {
    #[command(flatten)]
    project: project::Args,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let project = Project::open(&args.project)?;
    process::block_on_current_thread(project.build())??;
    let wasm = project.wasm.display();
    let built = std::fs::metadata(&project.wasm).with_context(|| {
        format!("the build did not produce {wasm} (pass --wasm, or set `plugin` in cases.yaml)")
    })?;
    writeln!(Printer, "built {wasm} ({} bytes)", built.len())?;
    Ok(ExitCode::SUCCESS)
}
