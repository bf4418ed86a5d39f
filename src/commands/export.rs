//! The `piko export` command.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::{process, secrets};

/// Back up dynamic policies and tenants, with their keys.
#[derive(clap::Args)]
#[command(after_help = "Example: PIKO_STATUS_TOKEN=… piko export backup.json\n\
                  It needs a token that may write. Restore with `piko apply -f backup.json --prune`.\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected")]
pub(crate) struct Args {
    /// File to create, readable only by you, or - for standard output.
    #[arg(value_name = "FILE")]
    file: String,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    let document =
        process::block_on_current_thread(admin.get("/config/export"))?.context("failed to export")?;
    // Indentation could take a large document over the size limit.
    let text = format!("{document}\n");
    match args.file.as_str() {
        "-" => process::print(text.as_bytes())?,
        path => {
            secrets::write_new(Path::new(path), &text, true)?;
            process::print(format!("wrote {path}; for revocations and blocks, also back up revocations.json from a node's data_dir\n").as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
