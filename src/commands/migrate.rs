//! The `piko migrate` command.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use piko_agent::config::{AgentConfig, ForwardConfig};
use piko_config::{MigratedFile, escape, migrated, scalar_text};
use piko_units::Invalid;
use serde_yaml::Value;

use crate::commands::support::config_kind::Kind;
use crate::commands::support::exit::BAD_CONFIG;
use crate::commands::support::gateway::Config;
#[cfg(feature = "server")]
use crate::commands::support::preflight::Preflight;
use crate::commands::support::token_grants::TokenGrants;
use crate::commands::support::{process, secrets};

/// Convert a configuration file from Piko in Go, frp, ngrok or cloudflared, and report unsupported settings.
#[derive(clap::Args)]
#[command(
    after_help = "Examples: piko migrate old.yaml --out server.yaml && piko config check server.yaml\n          \
                  piko migrate frpc.toml --out agent.yaml\n          \
                  piko migrate ~/.config/ngrok/ngrok.yml --out agent.yaml\n\
                  Other differences: docs/guides/migrate-from-piko.md, docs/guides/migrate-from-others.md"
)]
pub(crate) struct Args {
    file: String,
    /// Type of a file from Piko in Go; inferred from the keys by default.
    #[arg(long, value_name = "kind")]
    kind: Option<Kind>,
    /// File to create, readable only by its owner; must not exist. Default: standard output.
    #[arg(long, short, value_name = "FILE")]
    out: Option<String>,
    /// File to create for the settings that belong on the nodes, if there are any; must not exist. Default: standard
    /// error.
    #[arg(long, value_name = "FILE")]
    node_out: Option<String>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let path = Path::new(&args.file);
    let out = args.out.as_deref();
    if let Some((tool, translation)) = piko_migrate::translated::<AgentConfig, Config>(path, port_conflicts)?
    {
        if translation.is_node {
            Kind::Server.supported(path)?;
        }
        let kind = if translation.is_node { "server" } else { "agent" };
        let text = format!("{kind} configuration converted from {}:\n", tool.name());
        let mut report = Report { text, failed: false };
        report.add("not converted", &translation.omitted);
        report.add_errors("must be fixed, affects access control", &translation.kept);
        report.add_errors("must be fixed", &translation.errors);
        if !translation.is_node {
            report.add_token_command(&translation.yaml);
        }
        if let Some(snippet) = &translation.node_yaml {
            let redacted =
                if args.node_out.is_none() { translation.redacted_node_yaml.as_ref() } else { None };
            report.add(
                "withheld",
                redacted.map(|_| "header values that look like credentials; use --node-out"),
            );
            report.add_node_snippet(redacted.unwrap_or(snippet), args.node_out.as_deref())?;
        }
        let finished = report.finish(&translation.yaml, out);
        if finished.is_err()
            && translation.node_yaml.is_some()
            && let Some(snippet_file) = &args.node_out
        {
            // A leftover snippet would block the next attempt.
            let _ = std::fs::remove_file(snippet_file);
        }
        return finished;
    }
    match args.kind.unwrap_or_else(|| Kind::of(path)).supported(path)? {
        Kind::Server => {
            let file = migrated::<Config>(path)?;
            write(&file, &file.server_advice(), out)
        }
        Kind::Agent => write(&migrated::<AgentConfig>(path)?, &[], out),
        Kind::Forward => write(&migrated::<ForwardConfig>(path)?, &[], out),
    }
}

/// The addresses of a node that conflict with another of its addresses.
#[cfg(feature = "server")]
fn port_conflicts(config: &Config) -> Vec<Invalid> {
    let findings = Preflight::for_server(config).port_conflicts().into_iter();
    findings.map(|found| Invalid::new(found.key, found.message)).collect()
}

#[cfg(not(feature = "server"))]
fn port_conflicts(_: &Config) -> Vec<Invalid> {
    Vec::new()
}

fn write(migrated: &MigratedFile, advice: &[String], out: Option<&str>) -> anyhow::Result<ExitCode> {
    let mut report = Report::default();
    report.add("renamed", migrated.renamed.iter().map(|(old, now)| format!("{old} is now {now}")));
    report.add("left out", &migrated.omitted);
    report.add("review", advice);
    report.add_errors("must be fixed, may affect access control", &migrated.kept);
    report.finish(&migrated.yaml, out)
}

/// Messages for stderr, one per line.
#[derive(Default)]
struct Report {
    text: String,
    /// The output cannot be used as it is.
    failed: bool,
}

impl Report {
    fn add(&mut self, label: &str, messages: impl IntoIterator<Item: ToString>) {
        for message in messages {
            self.text += &format!("{label}: {}\n", escape(&message.to_string()));
        }
    }

    fn add_errors(&mut self, label: &str, errors: &[impl std::fmt::Display]) {
        self.failed |= !errors.is_empty();
        self.add(label, errors);
    }

    /// Adds the command for a token that grants what the listeners of an agent's file need.
    fn add_token_command(&mut self, yaml: &str) {
        let root: Value = serde_yaml::from_str(yaml).unwrap_or_default();
        let Some(listeners) = root["listeners"].as_sequence().filter(|all| !all.is_empty()) else { return };
        let text = |value: &Value| scalar_text(value).unwrap_or_default();
        let mut grants = TokenGrants::default();
        for listener in listeners {
            let hosts = Vec::from_iter(listener["hosts"].as_sequence().into_iter().flatten().map(text));
            grants.add_listener(&text(&listener["endpoint_id"]), &hosts, &text(&listener["remote_port"]));
        }
        self.text +=
            "create the agent's token where you keep the signing key, and name it in connect.token_file:\n";
        self.text += &format!("  {}\n", escape(&grants.command("migrated.token")));
    }

    /// Writes the snippet to `out`, or else appends it to the report.
    fn add_node_snippet(&mut self, snippet: &str, out: Option<&str>) -> anyhow::Result<()> {
        match out {
            Some(out) => {
                secrets::write_new(Path::new(out), snippet, true)?;
                self.add("add this snippet to the configuration of every node", [out]);
            }
            None => {
                self.text += "add this snippet to the configuration of every node:\n";
                self.text.extend(snippet.lines().map(|line| escape(line) + "\n"));
            }
        }
        Ok(())
    }

    fn finish(self, yaml: &str, out: Option<&str>) -> anyhow::Result<ExitCode> {
        // If stderr is closed, the exit code and the file still carry the result.
        let _ = std::io::stderr().write_all(self.text.as_bytes());
        match out {
            Some(out) => secrets::write_new(Path::new(out), yaml, true)?,
            None => process::print(yaml.as_bytes())?,
        }
        Ok(if self.failed { ExitCode::from(BAD_CONFIG) } else { ExitCode::SUCCESS })
    }
}
