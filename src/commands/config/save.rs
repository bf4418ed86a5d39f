//! The `piko config save` command, which tests a connection to the cluster and stores it for `piko agent`.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use piko_agent::checkup;
use piko_agent::config::{AgentConfig, ConnectConfig};
use piko_config::{ConfigError, Flags, escape, take_key, text};
use piko_units::{ConfigSpec, Invalid, file};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_yaml::{Mapping, Value};

use super::section;
use crate::commands::support::exit::BadConfig;
use crate::commands::support::{process, saved_connection, secrets};

/// The keys of `connect` that say nothing about one cluster, and so outlast a change of the URL.
const OF_THE_MACHINE: [&str; 6] = ["name", "labels", "timeout", "tunnels", "max_connections", "proxy_url"];
/// The start of the name of a CA file that this command has copied.
const CA_PREFIX: &str = "saved-ca-";

/// Test a connection to a cluster and save it, so that `piko agent` needs no flags.
#[derive(clap::Args)]
#[command(
    after_help = "Example: piko config save --connect.url https://agents.example.com --connect.token-file agent.token\n\
                        Writes piko/agent.yaml in your configuration directory, such as ~/.config. To undo it, delete that file."
)]
pub(crate) struct Args {
    #[command(flatten)]
    flags: Flags<Connection>,
}

/// The part of an agent's configuration that is saved.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Connection {
    /// The connection to the cluster.
    connect: ConnectConfig,
}

impl ConfigSpec for Connection {
    const ALTERNATIVES: &'static [&'static str] = AgentConfig::ALTERNATIVES;

    fn validate(&self) -> Result<(), Invalid> {
        AgentConfig { connect: self.connect.clone(), ..AgentConfig::default() }.validate()
    }
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    if args.flags.path().is_some() {
        let message = "`piko config save` reads no file, and agents ignore the saved one while another is named: \
                       remove --config.path or PIKO_CONFIG_PATH";
        return Err(BadConfig(message.into()).into());
    }
    let path = saved_connection::path().context("this user has no home directory: set XDG_CONFIG_HOME")?;
    // A rename would replace a symbolic link instead of its target.
    let target = path.canonicalize().unwrap_or_else(|_| path.clone());
    let directory = path.parent().context("the saved file has no directory")?;
    let mut old_text = String::new();
    let mut saved = Value::Null;
    if path.exists() {
        old_text = file::read_text(&path).with_context(|| format!("read {}", path.display()))?;
        saved = text::read_yaml(&path)?["connect"].clone();
    }
    let mut given = piko_config::overrides(&args.flags)?["connect"].clone();
    if given["url"].is_null() && saved["url"].is_null() {
        return Err(BadConfig(
            "name the cluster with --connect.url, such as https://agents.example.com".into(),
        )
        .into());
    }
    let ca = read_files(&mut given)?;
    create_private_directory(directory)?;

    let mut new_files = NewFiles::default();
    if let Some(pem) = ca {
        let name = format!("{CA_PREFIX}{:08x}.pem", rand::random::<u32>());
        new_files.write(directory.join(&name), &pem)?;
        given["tls"]["root_cas"] = name.into();
    }
    let section = merged(&saved, given);
    let connect = validated(&section, directory)?;
    let reached = process::block_on_current_thread(checkup::reach(&connect, connect.transport))?;
    let reached = reached.context("nothing was saved")?;

    let new_text = section::replace(&old_text, "connect", &section).with_context(|| {
        format!(
            "cannot update {} without changing its other keys: edit its `connect` section by hand",
            path.display()
        )
    })?;
    let temporary = target.with_added_extension(format!("new-{}", std::process::id()));
    file::replace(&target, &temporary, new_text.as_bytes(), file::Access::Private)
        .with_context(|| format!("write {}", path.display()))?;
    new_files.keep();
    remove_replaced_ca(&saved, &section, directory);

    for warning in (AgentConfig { connect: connect.clone(), ..AgentConfig::default() }).warnings() {
        // If stderr is closed, the connection is saved all the same.
        let _ = writeln!(std::io::stderr(), "warning: {}", escape(&warning));
    }
    let url = connect.shown_url();
    let node = reached.node_id;
    let summary = format!(
        "Connected to {url} (node {node}), and saved the connection to {}.\nTo share port 3000, run: piko agent http 3000\n",
        path.display()
    );
    process::print(summary.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Makes the section independent of the working directory, and of a token file that may be deleted. Returns the text of
/// its CA file.
fn read_files(given: &mut Value) -> anyhow::Result<Option<String>> {
    let path_of = |value: &Value| value.as_str().filter(|path| !path.is_empty()).map(str::to_owned);
    if let Some(token_file) = path_of(&given["token_file"]) {
        if path_of(&given["token"]).is_some() {
            bail!(BadConfig("connect.token and connect.token_file exclude each other: set only one".into()));
        }
        given["token"] = secrets::read(&token_file)?.trim().into();
        take_key(given, "token_file");
    }
    for key in ["cert", "key"] {
        if let Some(path) = path_of(&given["tls"][key]) {
            given["tls"][key] = absolute(&path)?.into();
        }
    }
    let command = given.get_mut("token_command").and_then(Value::as_sequence_mut);
    for (position, word) in command.into_iter().flatten().enumerate() {
        if let Some(path) = word.as_str().filter(|word| is_path(word, position)) {
            *word = absolute(path)?.into();
        }
    }
    let Some(ca_file) = path_of(&given["tls"]["root_cas"]) else { return Ok(None) };
    let pem = file::read_text(Path::new(&ca_file))
        .with_context(|| format!("connect.tls.root_cas: read {ca_file}"))?;
    Ok(Some(pem))
}

/// Whether the word at this position of a command names a file. An argument such as `secret/piko` may be anything.
fn is_path(word: &str, position: usize) -> bool {
    if position == 0 {
        return word.contains(['/', '\\']);
    }
    word.starts_with("./") || word.starts_with("../")
}

fn absolute(path: &str) -> anyhow::Result<String> {
    let absolute =
        std::path::absolute(file::expand_home(Path::new(path))).with_context(|| format!("resolve {path}"))?;
    Ok(absolute.to_str().with_context(|| format!("{} is not valid UTF-8", absolute.display()))?.to_owned())
}

/// The new `connect` section. The credentials and the CA of another URL are dropped.
fn merged(saved: &Value, given: Value) -> Value {
    let mut kept = saved.as_mapping().cloned().unwrap_or_default();
    if !saved_connection::is_same_url(saved, &given) {
        kept.retain(|key, _| key.as_str().is_some_and(|key| OF_THE_MACHINE.contains(&key)));
    }
    let mut section = Value::from(kept);
    for key in saved_connection::replaced_keys(&given) {
        take_key(&mut section, key);
    }
    section::overlay(&mut section, given);
    section
}

/// The settings that an agent will read from this section of a file in `directory`.
fn validated(section: &Value, directory: &Path) -> Result<ConnectConfig, ConfigError> {
    let root = Value::from(Mapping::from_iter([("connect".into(), section.clone())]));
    let mut connect = piko_config::validated::<Connection>(&root).map_err(ConfigError::Invalid)?.connect;
    let tls = &mut connect.tls;
    for path in
        [&mut connect.token_file, &mut tls.root_cas, &mut tls.cert, &mut tls.key].into_iter().flatten()
    {
        *path = directory.join(file::expand_home(path));
    }
    Ok(connect)
}

fn create_private_directory(directory: &Path) -> anyhow::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(directory).with_context(|| format!("create {}", directory.display()))
}

fn remove_replaced_ca(old: &Value, new: &Value, directory: &Path) {
    let Some(name) = old["tls"]["root_cas"].as_str() else { return };
    if name.starts_with(CA_PREFIX) && !name.contains(['/', '\\']) && new["tls"]["root_cas"] != name {
        // A leftover copy does no harm.
        let _ = std::fs::remove_file(directory.join(name));
    }
}

/// Files that are removed again unless the connection is saved.
#[derive(Default)]
struct NewFiles(Vec<PathBuf>);

impl NewFiles {
    fn write(&mut self, path: PathBuf, text: &str) -> anyhow::Result<()> {
        secrets::write_new(&path, text, true)?;
        self.0.push(path);
        Ok(())
    }

    fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for path in &self.0 {
            // The command is already failing for another reason.
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_token_command_does_not_depend_on_the_directory() {
        let mut given = serde_yaml::from_str("token_command: [sh, ./get.sh, secret/piko]").unwrap();
        read_files(&mut given).unwrap();
        let script = std::env::current_dir().unwrap().join("get.sh");
        assert_eq!(given["token_command"], Value::from(vec!["sh", script.to_str().unwrap(), "secret/piko"]));
    }
}
