//! The `--document` flag of `piko config check` and `piko config test`.

use std::fmt::Display;
use std::io::Write as _;
use std::path::Path;

use piko_config::escape;
use piko_gateway::CompiledDocument;
use piko_gateway::config::Config;

use super::exit::BadConfig;

/// Compiles a node's file with the document at `path`, or else with an empty one. Prints the warnings.
pub(crate) fn compile(config: &Config, path: Option<&Path>) -> Result<CompiledDocument, BadConfig> {
    let Some(path) = path else {
        if config.dynamic.is_enabled() {
            let note =
                "the dynamic source is not read, and counts as empty; pass its entries with --document";
            let _ = writeln!(std::io::stderr(), "note: {note}");
        }
        return CompiledDocument::parse(config, b"{}").map_err(BadConfig);
    };
    let locate = |message: &dyn Display| escape(&format!("{}: {message}", path.display()));
    if !config.dynamic.is_enabled() {
        return Err(BadConfig(locate(&"a document needs dynamic.url or dynamic.store in the node's file")));
    }
    let text = piko_units::file::read_text_limited(path, piko_config::limits::MAX_BYTES as u64)
        .map_err(|e| BadConfig(locate(&e)))?;
    let compiled = CompiledDocument::parse(config, text.as_bytes()).map_err(|e| BadConfig(locate(&e)))?;
    for (level, messages) in [("warning", &compiled.warnings), ("error", &compiled.errors)] {
        for message in messages {
            let _ = writeln!(std::io::stderr(), "{level}: {}", locate(message));
        }
    }
    match compiled.errors.is_empty() {
        true => Ok(compiled),
        false => Err(BadConfig(locate(&"has entries that a node would not apply"))),
    }
}
