//! Detection of frp's, ngrok's and cloudflared's files, and their translation to an agent's or a node's configuration.

mod agent;
mod cloudflared;
mod frp;
mod frp_ini;
mod frp_server;
mod frp_template;
mod ngrok;
mod ngrok_expression;
mod ngrok_policy;
mod node;
mod paths;
mod section;
mod service;

use std::path::Path;

use piko_units::ConfigSpec;
use serde_yaml::Value;

use crate::error::ConfigError;
use crate::input::limits::{self, Budget, MAX_BYTES};
use crate::line_index::Position;
use crate::text;
pub use agent::Translation;
use agent::{Agent, MAX_LISTENERS};

/// Top-level keys that only frp's client has.
const FRP_KEYS: [&str; 4] = ["serverAddr", "serverPort", "visitors", "proxies"];

/// A tool whose files can be translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tool {
    /// `frpc.toml`, or the same as YAML or JSON, or `frpc.ini`; also the files of frps.
    Frp,
    /// `ngrok.yml`.
    Ngrok,
    /// `config.yml` of cloudflared.
    Cloudflared,
}

impl Tool {
    /// The tool that a parsed file belongs to. `None` for Piko's own files.
    pub fn of(root: &Value) -> Option<Tool> {
        let has = |key: &str| root.get(key).is_some();
        // Piko has `tunnel` and `endpoints` too, but as a mapping and a list of strings.
        let names_tunnel = root["tunnel"].is_string() || has("credentials-file");
        let has_endpoints = ["upstream", "url"].iter().any(|key| root["endpoints"][0].get(key).is_some());
        if ["connect", "listeners", "proxy"].iter().any(|key| has(key)) {
            None
        } else if FRP_KEYS.iter().chain(&frp_server::KEYS).any(|key| has(key)) {
            Some(Tool::Frp)
        } else if has("ingress") || names_tunnel || has("url") {
            Some(Tool::Cloudflared)
        } else if has("tunnels") || has("authtoken") || has("agent") && has("version") || has_endpoints {
            Some(Tool::Ngrok)
        } else {
            None
        }
    }

    /// The tool that a file belongs to, if the file is frp's INI or TOML.
    pub(crate) fn of_text(text: &str) -> Option<Tool> {
        (frp_ini::is_one(text) || has_frp_key(text, '=')).then_some(Tool::Frp)
    }

    /// The tool's name.
    pub fn name(self) -> &'static str {
        match self {
            Tool::Frp => "frp",
            Tool::Ngrok => "ngrok",
            Tool::Cloudflared => "cloudflared",
        }
    }
}

/// Whether a line sets a top-level key of frp. This works on templates, which no parser accepts.
fn has_frp_key(text: &str, separator: char) -> bool {
    let is_frp = |key: &str| FRP_KEYS.contains(&key) || frp_server::KEYS.contains(&key);
    let sets = |line: &str| line.split_once(separator).is_some_and(|(key, _)| is_frp(key.trim_end()));
    text.lines().any(|line| sets(line) || separator == '=' && line.trim() == "[[proxies]]")
}

/// Translates a file of another tool to an agent's configuration `T`, or that of frps to a node's configuration `N`.
/// Returns `None` for any other YAML file.
///
/// # Errors
/// If it cannot be read or parsed, or exceeds a limit.
pub fn translated<T: ConfigSpec, N: ConfigSpec>(
    path: &Path,
) -> Result<Option<(Tool, Translation)>, ConfigError> {
    let file_error =
        |message: &str| ConfigError::File { path: path.to_owned(), at: None, message: message.into() };
    let root = parse(path)?;
    let Some(tool) = Tool::of(&root) else { return Ok(None) };
    let mut agent = Agent::default();
    if frp_server::KEYS.iter().any(|key| root.get(key).is_some()) {
        let node = frp_server::translate(&root, &mut agent);
        return Ok(Some((tool, Translation { is_node: true, ..agent.report::<N>(node) })));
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
    let is_ini = extension == "ini" || frp_ini::is_one(&text);
    let is_toml = !is_ini && (extension == "toml" || has_frp_key(&text, '='));
    if is_ini || is_toml || has_frp_key(&text, ':') || text.contains(".Envs.") {
        text = frp_template::mark(&text, is_toml).map_err(|line| {
            let message =
                "only templates like {{ .Envs.NAME }} are translated; write out what frp renders here";
            file_error(Some(line), message.into())
        })?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_other_tools_are_recognized() {
        let tool = |text: &str| Tool::of(&serde_yaml::from_str(text).expect(text));
        assert_eq!(tool("serverAddr: a\nproxies: []"), Some(Tool::Frp));
        assert_eq!(tool("version: '2'\nauthtoken: a\ntunnels: {}"), Some(Tool::Ngrok));
        assert_eq!(tool("version: '3'\nagent: {authtoken: a}"), Some(Tool::Ngrok));
        assert_eq!(tool("version: 3\nendpoints: [{upstream: {url: 80}}]"), Some(Tool::Ngrok));
        assert_eq!(tool("tunnel: a\nurl: b"), Some(Tool::Cloudflared));
        assert_eq!(tool("bindPort: 7000"), Some(Tool::Frp));
        for ours in ["connect: {}\nlisteners: []", "tunnel: {}", "endpoints: [a/localhost:1]"] {
            assert_eq!(tool(ours), None, "{ours}");
        }
        assert_eq!(Tool::of_text("serverAddr = \"127.0.0.1\"\n"), Some(Tool::Frp));
        assert_eq!(Tool::of_text("proxies: []"), None);
    }
}
