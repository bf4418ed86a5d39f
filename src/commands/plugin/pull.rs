//! The `piko plugin pull` command.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use piko_plugin_host::Remote;

use crate::commands::support::process::{self, Printer};

/// Download a plugin from an OCI registry or a web server, and print its digest.
///
/// Registry credentials come from PIKO_REGISTRY_USERNAME and PIKO_REGISTRY_PASSWORD, or from Docker's config.json.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin pull oci://registry.example.com/team/auth:1.0")]
pub(crate) struct Args {
    /// An oci:// reference or an https:// URL.
    source: PathBuf,
    /// File to write or replace. Default: NAME.wasm, unless a different file has that name.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// SHA-256 that the component must have.
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    // The argument is not repeated, since it may contain a password.
    let remote = Remote::parse(&args.source).map_err(|e| anyhow!("the source {e}"))?;
    let remote = remote.context("the source must start with oci:// or https://")?;
    let pulled = process::block_on(remote.pull(args.sha256.as_deref()))?;
    let (component, sha256) = pulled.map_err(|e| anyhow!("{remote} {e}"))?;
    let (file, written) = match &args.output {
        Some(file) => (file.clone(), fs::write(file, &component)),
        None => {
            let file = PathBuf::from(remote.file_name());
            let written = write_new(&file, &component);
            (file, written)
        }
    };
    written.with_context(|| format!("cannot write {}", file.display()))?;
    writeln!(Printer, "file: {}\nsha256: {sha256}", file.display())?;
    Ok(ExitCode::SUCCESS)
}

/// Creates the file, or accepts an existing one with the same content.
fn write_new(path: &Path, component: &[u8]) -> io::Result<()> {
    match File::create_new(path) {
        Ok(mut file) => file.write_all(component).inspect_err(|_| {
            // A partial file would block the next attempt.
            let _ = fs::remove_file(path);
        }),
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        Err(_) if fs::read(path).is_ok_and(|existing| existing == component) => Ok(()),
        Err(_) => Err(io::Error::other(
            "it exists with different content; use -o FILE to replace it or name another",
        )),
    }
}
