//! Translation of frp's, ngrok's and cloudflared's files to an agent's or a node's configuration.

mod agent;
mod cloudflared;
mod credentials;
mod frp;
mod frp_ini;
mod frp_keys;
mod frp_plugin;
mod frp_range;
mod frp_server;
mod frp_template;
mod headers;
mod names;
mod ngrok;
mod ngrok_expression;
mod ngrok_policy;
mod node;
mod paths;
mod ports;
mod section;
mod service;

use std::path::Path;

use piko_config::foreign::{Tool, has_frp_key, is_frp_ini, is_frp_server};
use piko_config::limits::{self, Budget, MAX_BYTES};
use piko_config::{ConfigError, Position, text};
use piko_units::{ConfigSpec, Invalid};
use serde_yaml::Value;

pub use agent::Translation;
use agent::{Agent, MAX_LISTENERS};
use frp_range::Repeat;
pub use ports::port_ranges;

/// Top-level keys of files that are easily mistaken for a configuration, and that no file of Piko has.
const FOREIGN_KEYS: [&str; 3] = ["apiVersion", "services", "version"];

/// Translates a file of another tool to an agent's configuration `T`, or that of frps to a node's configuration `N`.
/// Returns `None` for any other YAML file. `port_conflicts` checks the node, whose other ports may collide with frp's.
///
/// # Errors
/// If it cannot be read or parsed, or exceeds a limit.
pub fn translated<T: ConfigSpec, N: ConfigSpec>(
    path: &Path,
    port_conflicts: impl Fn(&N) -> Vec<Invalid>,
) -> Result<Option<(Tool, Translation)>, ConfigError> {
    let file_error =
        |message: &str| ConfigError::File { path: path.to_owned(), at: None, message: message.into() };
    let mut root = parse(path)?;
    let Some(tool) = Tool::of(&root) else {
        if FOREIGN_KEYS.iter().any(|key| root.get(key).is_some()) {
            return Err(file_error(
                "not recognized: expected a file of frp, ngrok, cloudflared or Piko in Go that publishes a service; of a \
                 Kubernetes ConfigMap, convert the file under its `data`",
            ));
        }
        return Ok(None);
    };
    if tool == Tool::Frp {
        frp_keys::normalize(&mut root);
    }
    let mut agent = Agent::default();
    if is_frp_server(&root) {
        let node = frp_server::translate(&root, &mut agent);
        return Ok(Some((tool, Translation { is_node: true, ..agent.report(node, port_conflicts) })));
    }
    match tool {
        Tool::Frp => frp::translate(&root, &mut agent),
        Tool::Ngrok => ngrok::translate(&root, &mut agent),
        Tool::Cloudflared => cloudflared::translate(&root, &mut agent),
    }
    if agent.is_full() {
        return Err(file_error(&format!(
            "the result exceeds an agent's limit of {MAX_LISTENERS} listeners or {} MiB; split the file",
            MAX_BYTES >> 20
        )));
    }
    Ok(Some((tool, agent.finish::<T>())))
}

fn parse(path: &Path) -> Result<Value, ConfigError> {
    let budget = Budget::default();
    let mut text = text::read_within(path, &budget)?;
    let file_error = |line: Option<usize>, message: String| ConfigError::File {
        path: path.to_owned(),
        at: line.map(|line| Position { line, column: 1 }),
        message,
    };
    let extension = path.extension().unwrap_or_default();
    let is_ini = extension == "ini" || is_frp_ini(&text);
    let is_toml = !is_ini && (extension == "toml" || has_frp_key(&text, '='));
    if is_ini || is_toml || has_frp_key(&text, ':') || text.contains(".Envs.") {
        // The first pass keeps the line numbers for an error.
        render(&text, Repeat::Once, is_toml).map_err(|(line, message)| file_error(line, message))?;
        text = render(&text, Repeat::ForEachPort, is_toml)
            .map_err(|(line, message)| file_error(line, message))?;
    }
    if !is_ini && !is_toml {
        return text::parse_yaml(path, &text, &budget);
    }
    limits::check_tokens(&text).map_err(|limit| file_error(None, limit.to_string()))?;
    if is_ini {
        return frp_ini::read(&text).map_err(|e| file_error(None, format!("not valid INI: {e}")));
    }
    toml::from_str(&text).map_err(|e| {
        let line = e.span().map(|at| text[..at.start].matches('\n').count() + 1);
        file_error(line, format!("not valid TOML: {}", e.message()))
    })
}

/// Translates frp's templates. An error has its line, if it has one.
fn render(text: &str, repeat: Repeat, is_toml: bool) -> Result<String, (Option<usize>, String)> {
    let too_large = || (None, format!("its port ranges exceed {} MiB; split the file", MAX_BYTES >> 20));
    let expanded = frp_range::expand(text, repeat).ok_or_else(too_large)?;
    frp_template::mark(&expanded, is_toml).map_err(|line| {
        let message = "only templates like {{ .Envs.NAME }} and loops over parseNumberRangePair are translated; write out \
                       what frp renders here";
        (Some(line), message.to_owned())
    })
}
