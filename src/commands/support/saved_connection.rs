//! The connection that `piko config save` has stored, which an agent uses unless its command names another file.

use std::path::{Path, PathBuf};

use piko_agent::config::{AgentConfig, ConnectConfig, ServerUrl};
use piko_config::{Flags, text};
use serde_yaml::Value;

/// The keys of `connect` that supply a token. They exclude each other.
const TOKEN_SOURCES: [&str; 3] = ["token", "token_file", "token_command"];
/// A shell may still export a token that has been replaced.
const TOKEN_VARIABLE: &str = "PIKO_CONNECT_TOKEN";

/// What has become of the saved connection.
pub(crate) enum SavedConnection {
    /// There is none, or the command names a file.
    Absent,
    Used(PathBuf),
    /// The command names another URL, which must not get the saved token, CA or listeners.
    ForAnotherUrl(PathBuf),
}

impl SavedConnection {
    /// Makes the saved file the default of `flags`, if it applies to them.
    pub(crate) fn apply(flags: Flags<AgentConfig>) -> anyhow::Result<(Flags<AgentConfig>, SavedConnection)> {
        let Some(path) = path().filter(|path| path.is_file()) else {
            return Ok((flags, SavedConnection::Absent));
        };
        if flags.path().is_some() {
            return Ok((flags, SavedConnection::Absent));
        }
        let given = &piko_config::overrides(&flags)?["connect"];
        if !is_same_url(&text::read_yaml(&path)?["connect"], given) {
            return Ok((flags, SavedConnection::ForAnotherUrl(path)));
        }
        let replaced = replaced_keys(given).iter().map(|key| format!("connect.{key}")).collect();
        Ok((flags.with_default_file(&path, replaced), SavedConnection::Used(path)))
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            SavedConnection::Absent => None,
            SavedConnection::Used(path) | SavedConnection::ForAnotherUrl(path) => Some(path),
        }
    }

    /// A sentence for the log, so that no setting comes from an unseen place.
    pub(crate) fn describe(&self) -> Option<String> {
        let path = self.path()?.display();
        Some(match self {
            SavedConnection::ForAnotherUrl(_) => {
                format!("not using {path}, which was saved for another connect.url")
            }
            _ if std::env::var_os(TOKEN_VARIABLE).is_some_and(|token| !token.is_empty()) => {
                format!("using the saved connection in {path}, but {TOKEN_VARIABLE} overrides its token")
            }
            _ => format!("using the saved connection in {path}"),
        })
    }
}

/// `piko/agent.yaml` in the user's configuration directory. Returns `None` for a user without a home.
pub(crate) fn path() -> Option<PathBuf> {
    // A relative path would let the working directory supply a server and a token command.
    let absolute = |path: PathBuf| if path.is_absolute() { Some(path) } else { None };
    let variable = |name: &str| absolute(std::env::var_os(name)?.into());
    let in_home = |directory: &str| absolute(std::env::home_dir()?.join(directory));
    let directory = variable("XDG_CONFIG_HOME").or_else(|| match std::env::consts::OS {
        "windows" => variable("APPDATA"),
        "macos" => in_home("Library/Application Support"),
        _ => in_home(".config"),
    })?;
    Some(directory.join("piko").join("agent.yaml"))
}

/// Whether the `given` section of flags and variables names the URL of the `saved` one, or none.
pub(crate) fn is_same_url(saved: &Value, given: &Value) -> bool {
    let Some(given) = given["url"].as_str() else { return true };
    let default = ConnectConfig::default().url;
    normal_url(given)
        .is_some_and(|given| Some(given) == normal_url(saved["url"].as_str().unwrap_or(&default)))
}

fn normal_url(url: &str) -> Option<(String, String, u16, String)> {
    let url: ServerUrl =
        ConnectConfig { url: url.to_owned(), ..ConnectConfig::default() }.parsed_url().ok()?;
    Some((url.scheme().to_owned(), url.host().to_owned(), url.port(), url.path().to_owned()))
}

/// The saved keys below `connect` that would contradict the `given` ones.
pub(crate) fn replaced_keys(given: &Value) -> Vec<&'static str> {
    let is_set = |value: &Value| match value {
        Value::String(text) => !text.is_empty(),
        Value::Sequence(items) => !items.is_empty(),
        other => other.as_bool() == Some(true),
    };
    let mut replaced = Vec::new();
    if TOKEN_SOURCES.iter().any(|key| is_set(&given[key])) {
        replaced.extend(TOKEN_SOURCES);
    }
    if is_set(&given["tls"]["insecure_skip_verify"]) {
        replaced.push("tls.root_cas");
    }
    if is_set(&given["tls"]["root_cas"]) {
        replaced.push("tls.insecure_skip_verify");
    }
    replaced
}
