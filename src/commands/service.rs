//! The `piko service` command, which installs the hardened systemd units.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, ExitCode};

use anyhow::{Context as _, bail};
use clap::Subcommand;
use piko_agent::config::AgentConfig;
use piko_config::{PathSetting, check_all, credential_name, escape};
use piko_units::ConfigSpec;
use piko_units::file::expand_home;

use crate::commands::support::config_kind::Kind;
use crate::commands::support::exit::BadConfig;
use crate::commands::support::gateway::{self, Config};
use crate::commands::support::process;
use crate::commands::support::sandbox::{check_visible, is_private};

/// The units from the Debian package. Only the paths of the program, the configuration and the cluster secrets differ.
const SERVER: &str = include_str!("../../deploy/systemd/piko-server.service");
const AGENT: &str = include_str!("../../deploy/systemd/piko-agent.service");
/// The program path in the units.
const PROGRAM: &str = "/usr/local/bin/piko";
/// Directory for locally installed units (systemd.unit(5)).
const UNITS: &str = "/etc/systemd/system";

/// The keys of the cluster secrets' files. The node reads them only at startup, so a copy made then never gets stale.
const SECRET_KEYS: [&str; 3] =
    ["cluster.secret_file", "cluster.accepted_secret_file", "cluster.previous_secret_file"];
/// Where systemd keeps the credentials of running services.
const CREDENTIALS: &str = "/run/credentials";
/// The name of a credential is a file name.
const MAX_CREDENTIAL_NAME: usize = 255;
/// The data directory that the node's unit sets.
const DATA_DIR: &str = "/var/lib/piko";

/// Run a node or an agent as a systemd service.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Validate the configuration, write the unit and print the command that starts it.
    #[command(after_help = "Example: piko service install agent --config.path /etc/piko/agent.yaml")]
    Install {
        /// Configuration file [default: /etc/piko/server.yaml or agent.yaml].
        #[arg(long = "config.path", value_name = "FILE")]
        config: Option<String>,
        #[command(flatten)]
        unit: Unit,
        /// Print the unit instead of writing it.
        #[arg(long)]
        print: bool,
    },
    /// Stop the service and remove its unit. The configuration is kept.
    #[command(after_help = "Example: piko service uninstall agent")]
    Uninstall(Unit),
}

#[derive(clap::Args)]
pub(crate) struct Unit {
    #[arg(value_name = "kind", value_parser = ["server", "agent"])]
    kind: String,
    /// Directory for the unit, for building images and packages; if set, systemctl is not run [default:
    /// /etc/systemd/system].
    #[arg(long, value_name = "DIR")]
    unit_dir: Option<String>,
}

impl Unit {
    fn name(&self) -> String {
        format!("piko-{}.service", self.kind)
    }

    fn path(&self) -> PathBuf {
        Path::new(self.unit_dir.as_deref().unwrap_or(UNITS)).join(self.name())
    }

    /// Whether the unit is for this machine's systemd.
    fn is_live(&self) -> bool {
        self.unit_dir.is_none()
    }
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let text = match command {
        Command::Install { unit, config, print } => {
            if unit.kind == "server" {
                gateway::require("a node cannot be installed")?;
            }
            let config = config.unwrap_or_else(|| format!("/etc/piko/{}.yaml", unit.kind));
            let config = std::path::absolute(expand_home(Path::new(&config)))
                .with_context(|| format!("find {config}"))?;
            let program = std::env::current_exe().context("find this program")?;
            let mut text = unit_for(&unit.kind, &program, &config)?;
            if unit.kind == "server" {
                text = with_secrets(text, &config)?;
            }
            if print {
                text
            } else {
                if unit.is_live() {
                    check_visible(&program, PROGRAM)?;
                    check_visible(&config, &format!("/etc/piko/{}.yaml", unit.kind))?;
                }
                install(&unit, &config, &text)?
            }
        }
        Command::Uninstall(unit) => uninstall(&unit)?,
    };
    process::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Renders the unit with the given paths.
fn unit_for(kind: &str, program: &Path, config: &Path) -> anyhow::Result<String> {
    let (unit, default) = match kind {
        "agent" => (AGENT, "/etc/piko/agent.yaml"),
        _ => (SERVER, "/etc/piko/server.yaml"),
    };
    // systemd rejects these in the name of a program, quoted or not, and expands no `$$` there.
    if program.to_string_lossy().contains(['"', '\'', '\\', '$']) {
        bail!(
            "{program:?}: systemd cannot run a program with a quote, a backslash or $ in its path; copy it to {PROGRAM}"
        );
    }
    let program = quote(program)?;
    let config = quote(config)?;
    // Either path may contain the other's placeholder.
    let parts: Vec<_> = unit.split(PROGRAM).map(|part| part.replace(default, &config)).collect();
    Ok(parts.join(&program))
}

/// Quotes a path as one word of a command line (systemd.service(5), "Command lines").
fn quote(path: &Path) -> anyhow::Result<String> {
    let Some(text) = path.to_str().filter(|text| !text.contains(char::is_control)) else {
        bail!(
            "{path:?}: a unit cannot hold control characters or invalid UTF-8; move the file to a plainer path"
        );
    };
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@:,=~".contains(c)) {
        return Ok(text.to_owned());
    }
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    Ok(format!("\"{escaped}\""))
}

/// Fails for a path that resolves for this command but would not for the service, which starts in `/` as its own user.
fn check_path(PathSetting { key, written, resolved }: &PathSetting) -> anyhow::Result<()> {
    let reason = if written.starts_with("~") && resolved != written {
        "`~` is your home directory, which a service cannot read"
    } else if resolved.is_relative() && !resolved.exists() {
        "is not beside the configuration file, and a service starts in /"
    } else {
        return Ok(());
    };
    let hint = "write an absolute path, or put it beside the configuration file";
    Err(BadConfig(escape(&format!("{key}: {}: {reason}; {hint}", written.display()))).into())
}

/// Whether the unit passes a file as a credential (systemd.exec(5)): it is a cluster secret that the node could not read.
fn is_passed(path: &PathSetting) -> bool {
    SECRET_KEYS.contains(&path.key.as_str())
        && is_private(&path.resolved)
        && !path.resolved.starts_with(CREDENTIALS)
}

/// Adds the credentials to the node's unit. It sets no variable for them, which would override later edits of the file.
fn with_secrets(unit: String, config: &Path) -> anyhow::Result<String> {
    let paths = check_all::<Config>(config, true).paths;
    let lines = paths.iter().filter(|path| is_passed(path)).map(load_credential);
    let lines = lines.collect::<anyhow::Result<BTreeSet<_>>>()?;
    if lines.is_empty() {
        return Ok(unit);
    }
    let comment = "# The service's user cannot read these cluster secrets, so systemd passes copies, which the node finds by\n\
                   # their names. After the configuration names other files, run `piko service install server` again.";
    Ok(unit.replacen("\nExecStart=", &format!("\n{comment}\n{}ExecStart=", String::from_iter(lines)), 1))
}

fn load_credential(PathSetting { key, written, resolved }: &PathSetting) -> anyhow::Result<String> {
    let path = std::path::absolute(resolved).with_context(|| format!("find {key}"))?;
    let name = credential_name(written);
    // The setting takes the rest of its line, without quoting.
    let is_plain =
        |text: &&str| !text.contains(|c: char| c.is_control() || c == '\\') && text.trim() == *text;
    match path.to_str().filter(is_plain) {
        Some(path) if name.len() <= MAX_CREDENTIAL_NAME => {
            Ok(format!("LoadCredential={name}:{}\n", path.replace('%', "%%")))
        }
        _ => bail!("{key}: a unit cannot name {path:?}; move the file to a plainer, shorter path"),
    }
}

fn install(unit: &Unit, config: &Path, text: &str) -> anyhow::Result<String> {
    fn check<T: ConfigSpec>(path: &Path) -> anyhow::Result<Vec<PathSetting>> {
        let checked = check_all::<T>(path, true);
        match checked.errors.is_empty() {
            true => Ok(checked.paths),
            false => {
                Kind::of(path).supported(path)?;
                let lines: Vec<_> = checked.errors.iter().map(ToString::to_string).collect();
                Err(BadConfig(lines.join("\nerror: ")).into())
            }
        }
    }
    // From here on, relative paths resolve as they will for the service.
    let file = std::path::absolute(unit.path()).context("find the unit directory")?;
    std::env::set_current_dir("/").context("change to /")?;
    let paths = match unit.kind.as_str() {
        "agent" => check::<AgentConfig>(config)?,
        _ => check::<Config>(config)?,
    };
    let mut notes = String::new();
    for path in &paths {
        match check_path(path) {
            Err(e) if unit.is_live() => return Err(e),
            // An image or a package may get the file later.
            Err(e) => notes += &format!("warning: {e}\n"),
            Ok(()) => {}
        }
        if unit.is_live() && path.resolved.exists() {
            check_visible(&path.resolved, "/etc/piko").with_context(|| escape(&path.key))?;
        }
        if is_private(&path.resolved) {
            let key = &path.key;
            let file = path.resolved.display();
            notes += &escape(&if is_passed(path) {
                format!("{key}: the unit passes {file} as a credential")
            } else {
                format!(
                    "warning: {key}: the service runs as its own user, which cannot read {file}; pass it with \
                     LoadCredential= (see docs/guides/systemd.md)"
                )
            });
            notes.push('\n');
        }
        if path.key == "data_dir" && path.resolved != Path::new(DATA_DIR) {
            notes += &format!(
                "warning: data_dir: has no effect, because the unit sets PIKO_DATA_DIR to {DATA_DIR}; set that variable \
                 in server.env, and add the directory to ReadWritePaths (see docs/guides/systemd.md)\n"
            );
        }
    }
    let shown = unit.path();
    let path = shown.display();
    std::fs::write(&file, text).with_context(|| format!("write {path}"))?;
    if !unit.is_live() {
        return Ok(format!("{path}: written\n{notes}"));
    }
    systemctl(&["daemon-reload"])?;
    let warning = match is_private(config) {
        false => String::new(),
        true => {
            format!("The service runs as its own user, which must be able to read {}.\n", config.display())
        }
    };
    Ok(format!(
        "{path}: written\n{notes}{warning}To start it now and at boot: systemctl enable --now piko-{}\n",
        unit.kind
    ))
}

fn uninstall(unit: &Unit) -> anyhow::Result<String> {
    let path = unit.path();
    if !path.exists() {
        bail!("{} does not exist: nothing to remove", path.display());
    }
    if unit.is_live() {
        systemctl(&["disable", "--now", &unit.name()])?;
    }
    std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    if unit.is_live() {
        systemctl(&["daemon-reload"])?;
    }
    Ok(format!("{}: removed\n", path.display()))
}

fn systemctl(args: &[&str]) -> anyhow::Result<()> {
    let line = args.join(" ");
    let status = Process::new("systemctl").args(args).status();
    let status = status.with_context(|| format!("systemctl {line}: does this machine use systemd?"))?;
    if !status.success() {
        bail!("systemctl {line} failed: {status}");
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_unit_names_this_machines_program_and_configuration() {
        for kind in ["server", "agent"] {
            let unit = unit_for(kind, Path::new("/opt/piko"), Path::new("/srv/my.yaml")).unwrap();
            let line = format!("ExecStart=/opt/piko {kind} --config.path /srv/my.yaml");
            assert!(unit.lines().any(|actual| actual.starts_with(&line)), "{unit}");
            assert!(unit.contains("NoNewPrivileges=yes") && !unit.contains(PROGRAM));
        }
    }

    #[test]
    fn special_characters_in_paths_are_quoted_or_refused() {
        let exec_start = |program: &str, config: &str| {
            let unit = unit_for("agent", Path::new(program), Path::new(config)).ok()?;
            unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).map(str::to_owned)
        };
        assert_eq!(
            exec_start("/opt/my 100%/piko", r#"/o'neill/"$HOME" %h\n;ä.yaml"#).unwrap(),
            r#""/opt/my 100%%/piko" agent --config.path "/o'neill/\"$$HOME\" %%h\\n;ä.yaml""#
        );
        assert_eq!(exec_start("/piko", "/a\nExecStartPre=/bin/false"), None);
        assert_eq!(exec_start("/o'neill/piko", "/a.yaml"), None);
    }

    #[cfg(feature = "server")]
    #[test]
    fn a_private_cluster_secret_becomes_a_credential() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("server.yaml");
        let secret = dir.path().join("100% secret");
        let unit = |yaml: &str| {
            std::fs::write(&config, yaml).unwrap();
            with_secrets(SERVER.to_owned(), &config).unwrap()
        };
        assert_eq!(unit("{}"), SERVER);
        crate::commands::support::secrets::write_new(&secret, &"s".repeat(32), true).unwrap();
        let line = format!("\nLoadCredential=path-100+25+20secret:{}/100%% secret\n", dir.path().display());
        assert!(unit("cluster: {secret_file: 100% secret}").contains(&line));
    }

    /// Such a unit would fail to start with 203/EXEC.
    #[test]
    fn paths_hidden_from_the_service_are_rejected() {
        for kind in [SERVER, AGENT] {
            assert!(kind.contains("\nProtectHome=yes\n") && kind.contains("\nPrivateTmp=yes\n"));
        }
        let refused = check_visible(Path::new("/home/me/bin/piko"), PROGRAM).unwrap_err().to_string();
        assert!(refused.ends_with("copy it to /usr/local/bin/piko"), "{refused}");
        for visible in ["/usr/local/bin/piko", "/opt/home/piko", "/homes/piko"] {
            assert!(check_visible(Path::new(visible), PROGRAM).is_ok(), "{visible}");
        }
    }
}
