//! The `piko plugin list` command.

use std::io::Write as _;
use std::process::ExitCode;

use piko_plugin_host::BUILTINS;

use crate::commands::support::process::Printer;

pub(super) fn run() -> anyhow::Result<ExitCode> {
    let mut out = Printer;
    for builtin in &BUILTINS {
        writeln!(out, "builtin:{}\n  {}\n  config: {}\n", builtin.name, builtin.summary, builtin.example)?;
    }
    writeln!(
        out,
        "Use one in a node's configuration: plugins: [{{name: NAME, path: builtin:NAME, config: ...}}]"
    )?;
    Ok(ExitCode::SUCCESS)
}
