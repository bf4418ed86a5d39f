//! The `piko export` command.

use std::collections::{BTreeSet, HashSet};
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use hyper::StatusCode;

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::client::error::ClientError;
use crate::commands::support::{process, secrets};

/// Back up dynamic policies and tenants, with their keys, and revocations.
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
    let (document, status) = process::block_on_current_thread(async {
        (admin.get("/config/export").await, admin.get("/status/config").await.unwrap_or_default())
    })?;
    let document = document.map_err(|error| {
        let is_missing = matches!(
            error.downcast_ref::<ClientError>(),
            Some(ClientError::Status { status: StatusCode::NOT_FOUND, .. })
        );
        error.context(match is_missing {
            true => "failed to export; --server.url must be the admin port of a node later than 0.4.0",
            false => "failed to export",
        })
    })?;
    // Indentation could take a large document over the size limit.
    let text = format!("{document}\n");
    match args.file.as_str() {
        "-" => process::print(text.as_bytes())?,
        path => {
            secrets::write_new(Path::new(path), &text, true)?;
            let names = |key: &str| document["proxy"][key].as_object().into_iter().flat_map(|map| map.keys());
            let agents = document["upstream"]["tenants"].as_array().into_iter().flatten();
            let tenants: HashSet<_> = agents
                .filter_map(|tenant| tenant["id"].as_str())
                .chain(names("tenants").map(String::as_str))
                .collect();
            let line = format!(
                "wrote {path}; endpoints: {}, tenants: {}, revocations and blocks: {}\n",
                names("endpoints").count(),
                tenants.len(),
                document["revocations"].as_array().map_or(0, Vec::len)
            );
            process::print(line.as_bytes())?;
        }
    }
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let errors = nodes.filter_map(|node| node["errors"].as_array()).flatten();
    for error in errors.filter_map(|entry| entry["error"].as_str()).collect::<BTreeSet<_>>() {
        let error = piko_config::escape(error);
        let _ =
            writeln!(std::io::stderr(), "warning: the export has an entry that is not in effect: {error}");
    }
    Ok(ExitCode::SUCCESS)
}
