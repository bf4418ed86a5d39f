//! Reading an input file as text and as YAML, with errors that name the position.

use std::io;
use std::path::Path;

use piko_units::Invalid;
use piko_units::file::read_text_limited;
use serde_yaml::Value;

use crate::error::ConfigError;
use crate::input::limits::{Budget, Exceeded, MAX_BYTES};
use crate::input::yaml;
use crate::line_index::{LineIndex, Position};
use crate::messages::{describe_syntax_error, with_key};
use crate::stray_secrets::DuplicateKey;

/// Reads a YAML file within the input limits, merge keys expanded.
///
/// # Errors
/// If it cannot be read, exceeds a limit or is not YAML.
pub fn read_yaml(path: &Path) -> Result<Value, ConfigError> {
    let budget = Budget::default();
    parse_yaml(path, &read_within(path, &budget)?, &budget)
}

/// Reads a file, and counts its size against `budget`.
pub fn read_within(path: &Path, budget: &Budget) -> Result<String, ConfigError> {
    let too_large =
        |limit: Exceeded| ConfigError::File { path: path.into(), at: None, message: limit.to_string() };
    let text = read_text_limited(path, MAX_BYTES as u64).map_err(|source| match source.kind() {
        io::ErrorKind::FileTooLarge => too_large(Exceeded::Size),
        _ => ConfigError::Read { path: path.into(), source },
    })?;
    budget.add_file(&text).map_err(too_large)?;
    Ok(text)
}

/// Parses the text of the file at `path`, merge keys expanded.
pub fn parse_yaml(path: &Path, text: &str, budget: &Budget) -> Result<Value, ConfigError> {
    let file_error = |at, message| ConfigError::File { path: path.into(), at, message };
    let mut root = yaml::parse(text, budget).map_err(|e| match e {
        yaml::Error::Limit(limit, at) => file_error(at, limit.to_string()),
        yaml::Error::Syntax(e) => {
            let message = describe_syntax_error(&e);
            let at = yaml::position_of(&e);
            if let Some(duplicate) = DuplicateKey::of(&message, text) {
                let problem = duplicate.redacted.unwrap_or_else(|| {
                    Invalid::new(duplicate.key, "is written twice; remove one of the two")
                });
                return file_error(duplicate.position.or(at), with_key(problem));
            }
            let at = no_break_space(text, at).or(at);
            let mut message = format!("not valid YAML: {message}{}", hint(text, at));
            if path.extension().is_some_and(|name| name == "toml") {
                message += "; Piko's configuration is YAML (`piko migrate` translates frp's TOML)";
            }
            file_error(at, message)
        }
    })?;
    yaml::merge(&mut root, "")
        .map_err(|e| file_error(LineIndex::of(text).nearest(&e.key), format!("{}: {}", e.key, e.message)))?;
    Ok(root)
}

/// The last no-break space after a key, up to the line of an error. The parser reads on, and fails at a later key.
fn no_break_space(text: &str, error: Option<Position>) -> Option<Position> {
    let found = text.lines().take(error?.line).enumerate().filter_map(|(index, line)| {
        let (key, _) = line.split_once(":\u{A0}")?;
        let is_key =
            key.trim_start_matches([' ', '-']).chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
        is_key.then(|| Position { line: index + 1, column: key.chars().count() + 2 })
    });
    found.last()
}

/// A hint for common syntax errors that the parser's message does not explain.
fn hint(text: &str, at: Option<Position>) -> &'static str {
    let line = at.and_then(|at| text.lines().nth(at.line.checked_sub(1)?)).unwrap_or_default();
    let value = line.split_once(": ").map_or_else(|| line.trim_start_matches([' ', '-']), |(_, value)| value);
    if text.lines().any(|line| line.starts_with("```")) {
        " (the file has a Markdown code fence: remove the lines that begin with ```)"
    } else if line.trim_start_matches(' ').starts_with('\t') {
        " (the line begins with a tab: indent with spaces)"
    } else if line.contains('\u{A0}') {
        " (the line has a no-break space: replace it with a space)"
    } else if value.trim_start().starts_with('*') {
        " (text that begins with * needs quotes)"
    } else if value.trim_start().starts_with(['@', '%', '`']) {
        " (text that begins with @, % or ` needs quotes)"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_no_break_space_is_reported_on_its_own_line() {
        let text = "proxy:\n  timeout:\u{A0}5s\n\n  bind_addr: ':1'\n";
        let error =
            parse_yaml(Path::new("a.yaml"), text, &Budget::default()).expect_err("invalid").to_string();
        assert!(error.contains("a.yaml:2:11") && error.contains("no-break space"), "{error}");
    }
}
