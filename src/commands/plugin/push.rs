//! The `piko plugin push` command.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use piko_plugin_host::Remote;

use super::inspect::inspect;
use crate::commands::support::process::{self, Printer};

/// Upload a plugin to an OCI registry, and print the lines that load it.
///
/// Credentials come from PIKO_REGISTRY_USERNAME and PIKO_REGISTRY_PASSWORD, or from Docker's config.json.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin push plugin.wasm oci://registry.example.com/team/auth:1.0")]
pub(crate) struct Args {
    /// WebAssembly component.
    file: PathBuf,
    /// Destination, as oci://HOST/NAME:TAG.
    reference: PathBuf,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    // The argument is not repeated, since it may contain a password.
    let remote = Remote::parse(&args.reference).map_err(|e| anyhow!("the destination {e}"))?;
    let remote = remote.context("the destination must be oci://HOST[:PORT]/NAME[:TAG]")?;
    let file = args.file.display();
    if let Err(e) = inspect(&args.file)? {
        writeln!(std::io::stderr(), "{file} {e}")?;
        // EX_CONFIG, as from `piko plugin check`.
        return Ok(ExitCode::from(78));
    }
    let component = std::fs::read(&args.file).with_context(|| format!("{file} cannot be read"))?;
    let sha256 = process::block_on(remote.push(component))?.map_err(|e| anyhow!("{remote} {e}"))?;
    writeln!(Printer, "path: {remote}\nsha256: {sha256}")?;
    Ok(ExitCode::SUCCESS)
}
