//! The `piko plugin` command: tools for plugin authors that work without a node.

mod bench;
mod build;
mod case;
mod cases;
mod dev;
mod examples;
mod harness;
mod inspect;
mod list;
mod local;
mod new;
mod project;
mod pull;
mod push;
mod run;
mod sdks;
mod toolchain;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use piko_plugin_host::LoadError;

use crate::commands::support::process::{self, Printer};

/// List, create, build, check, test and benchmark plugins.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// List the built-in plugins.
    #[command(after_help = "Example: piko plugin list")]
    List,
    New(new::Args),
    Build(build::Args),
    Dev(dev::Args),
    /// Check that a file implements the plugin interface, and list its imports.
    #[command(after_help = "Example: piko plugin check plugin.wasm")]
    Check {
        /// WebAssembly component, or builtin:NAME.
        file: PathBuf,
    },
    Test(cases::Args),
    /// Run a plugin on one request and show the result.
    #[command(
        after_help = "Example: piko plugin run plugin.wasm --request 'GET /a?b=c' -H 'host: shop.example.com'"
    )]
    Run(harness::Args),
    Bench(bench::Args),
    Push(push::Args),
    Pull(pull::Args),
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List => list::run(),
        Command::New(args) => new::run(&args),
        Command::Build(args) => build::run(&args),
        Command::Dev(args) => dev::run(&args),
        Command::Check { file } => check(&file),
        Command::Test(args) => process::block_on(cases::run(&args))?,
        Command::Run(args) => process::block_on(run::run(&args))?,
        Command::Bench(args) => process::block_on(bench::run(&args))?,
        Command::Push(args) => push::run(&args),
        Command::Pull(args) => pull::run(&args),
    }
}

fn check(path: &Path) -> anyhow::Result<ExitCode> {
    let found = match inspect::inspect(path)? {
        Ok(found) => found,
        Err(e) => return refuse(path, &e),
    };
    let mut out = Printer;
    writeln!(out, "{}: implements piko:plugin@{}", path.display(), found.contract)?;
    writeln!(out, "hooks:   {}", found.hooks.names().join(", "))?;
    writeln!(
        out,
        "imports: {}",
        if found.imports.is_empty() { "nothing".into() } else { found.imports.join(", ") }
    )?;
    writeln!(out, "size:    {} bytes", found.size)?;
    writeln!(out, "sha256:  {}", found.digest)?;
    Ok(ExitCode::SUCCESS)
}

fn refuse(path: &Path, e: &LoadError) -> anyhow::Result<ExitCode> {
    let mut err = std::io::stderr().lock();
    writeln!(err, "{} {e}", path.display())?;
    Ok(ExitCode::from(78))
}
