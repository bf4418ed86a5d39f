//! The `piko server` command.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use piko_config::{FileKeys, Flags};
use piko_gateway::config::Config;
use piko_gateway::{AdminCommand, Node, ReloadReport, ReloadResult, Workers};
use piko_telemetry::traces::Traces;
use piko_units::file::read_secret;
use tracing::{info, warn};

use crate::commands::status;
use crate::commands::support::{pinned, process};
use crate::signal::{self, Hangup, Shutdown};
use crate::{log, traces};

/// Run a node.
#[derive(clap::Args)]
#[command(
    after_help = "Examples: piko server                                        # a single node\n          \
                        piko server --config.path /etc/piko/server.yaml\n          \
                        piko server --cluster.join piko-1,piko-2 --cluster.secret-file cluster.secret"
)]
pub(crate) struct Args {
    #[command(flatten)]
    flags: Flags<Config>,
    #[command(subcommand)]
    command: Option<Command>,
}

// This subcommand exists for compatibility with `piko server status` of Piko in Go.
#[derive(clap::Subcommand)]
enum Command {
    Status(status::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let flags = match args.command {
        Some(Command::Status(args)) => return status::run(args),
        None => args.flags,
    };

    let (config, file_keys) = process::load_with_keys(&flags)?;
    process::init(&config.log, &flags, &config);
    pinned::check(&flags, &config)?;

    let workers = Workers::start(process::threads()?).context("failed to start threads")?;
    process::block_on(serve(config, workers, &flags, file_keys))?
}

/// Starts a node, runs it until a signal arrives, and shuts it down.
async fn serve(
    config: Config,
    workers: Arc<Workers>,
    flags: &Flags<Config>,
    file_keys: FileKeys,
) -> anyhow::Result<ExitCode> {
    let signals = signal::shutdown();
    let mut hangup = signal::hangup().context("listen for SIGHUP")?;
    let (traces, unsent) = traces::new(&config.traces)?;
    let traces_config = config.traces.clone();
    let mut reloader = Reloader {
        flags,
        traces: &traces,
        secrets: secret_files(&config),
        applied: file_keys.clone(),
        started_with: file_keys,
    };

    // Startup may wait for plugins to compile, so a signal cancels it.
    let starting = Node::start(config, workers, traces.clone());
    let Some(node) = signals.first.run_until_cancelled(starting).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let node = node.context("failed to run server")?;
    let export = unsent.map(|unsent| unsent.start(&traces_config, "piko-server", node.id()));

    if let Err(e) = run_until_signal(&node, &signals, &mut hangup, &mut reloader).await {
        node.shutdown().await;
        return Err(e);
    }

    tokio::select! {
        () = node.shutdown() => {}
        () = signals.second.cancelled() => warn!("second signal received, exiting immediately"),
    }
    if let Some(export) = export {
        export.finish().await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Joins the cluster and marks the node ready, while serving reload requests until the first shutdown signal. Fails if
/// the node cannot join.
async fn run_until_signal(
    node: &Node,
    signals: &Shutdown,
    hangup: &mut Hangup,
    reloader: &mut Reloader<'_>,
) -> anyhow::Result<()> {
    let mut joining = Box::pin(node.join());
    let mut joined = false;
    let mut ready = false;
    loop {
        // Only a reload request gets past this statement. One from the admin port comes with a channel for the result.
        let reply = tokio::select! {
            () = signals.first.cancelled() => return Ok(()),
            result = &mut joining, if !joined => {
                match result.context("failed to run server")? {
                    0 => info!(node.id = node.id(), "running alone"),
                    nodes => info!(node.id = node.id(), nodes, "joined the cluster"),
                }
                joined = true;
                continue;
            }
            // Readiness may need a reload, for example to correct a JWKS URL.
            () = node.mark_ready(), if joined && !ready => {
                ready = true;
                continue;
            }
            Some(()) = hangup.recv() => None,
            AdminCommand::Reload(reply) = node.next_command() => Some(reply),
        };

        // Compiling a plugin may take longer than the shutdown grace period, so a signal cancels the reload.
        let Some(result) = signals.first.run_until_cancelled(reloader.reload(node)).await else {
            return Ok(());
        };
        node.record_reload(&result);
        warn_of_unapplied(&result);
        if let Some(reply) = reply {
            // The admin client may have disconnected.
            let _ = reply.send(result);
        }
    }
}

/// The state that a node's reloads compare the configuration with.
struct Reloader<'a> {
    flags: &'a Flags<Config>,
    traces: &'a Traces,
    /// The file at startup, so that a reload can report changed keys that need a restart.
    started_with: FileKeys,
    /// The file as it was last applied, so that a reload can refuse one that has been emptied.
    applied: FileKeys,
    /// The secret files at startup.
    secrets: Vec<SecretFile>,
}

impl Reloader<'_> {
    /// Rereads the configuration and applies the reloadable keys (docs/operate/reload.md). On any error, nothing is
    /// applied.
    async fn reload(&mut self, node: &Node) -> ReloadResult {
        // The node logs the other warnings, since it knows which settings wait for a restart.
        let loaded = piko_config::load_with_warnings(self.flags, &process::known_variables());
        let (config, file_keys, warnings) =
            loaded.map_err(|e| process::error_chain(&process::load_error(self.flags, e)))?;
        file_keys.check_not_emptied(&self.applied).map_err(|e| e.to_string())?;
        let log = config.log.clone();
        let ratio = traces::sample_ratio(&config.traces);
        let secrets = secret_files(&config);

        let result = node.reload(config).await.map_err(|e| e.to_string())?;
        for warning in warnings {
            warn!("{warning}");
        }
        self.applied.clone_from(&file_keys);
        log::set(&log);
        self.traces.set_ratio(ratio);
        info!(loaded = result.loaded, plugins = result.total, log.level = log.level, "reloaded");

        let needs_restart = self.keys_needing_restart(node, &secrets);
        Ok(ReloadReport { loaded_plugins: result.loaded, needs_restart })
    }

    /// Returns the keys that have changed since startup but have no effect yet. A secret file counts as changed if its
    /// contents in `secrets` have.
    fn keys_needing_restart(&self, node: &Node, secrets: &[SecretFile]) -> Vec<String> {
        let changed = self.started_with.changed(&self.applied);
        let mut keys: Vec<_> = changed.into_iter().filter(|key| node.needs_restart(key)).collect();
        for file in secrets {
            if !self.secrets.contains(file) && !keys.iter().any(|key| key == file.key) {
                keys.push(file.key.to_owned());
            }
        }
        keys
    }
}

/// Warns if a reload was refused, or has left changes that need a restart.
fn warn_of_unapplied(result: &ReloadResult) {
    match result {
        Ok(ReloadReport { needs_restart, .. }) if needs_restart.is_empty() => {}
        Ok(ReloadReport { needs_restart, .. }) => {
            let keys = needs_restart.join(", ");
            warn!(keys, "reload: these keys have changed since the start and need a restart");
        }
        Err(error) => warn!("reload: configuration refused, nothing changed: {error}"),
    }
}

/// The contents of a file that a configuration key names.
#[derive(PartialEq)]
struct SecretFile {
    key: &'static str,
    contents: String,
}

/// Reads the secret files that a node reads only at startup. A pipe is left out, since it can be read only once.
fn secret_files(Config { cluster, .. }: &Config) -> Vec<SecretFile> {
    let paths = [
        ("cluster.secret_file", &cluster.secret_file),
        ("cluster.accepted_secret_file", &cluster.accepted_secret_file),
    ];
    let mut files = Vec::new();
    for (key, path) in paths {
        if let Some(path) = path
            && path.is_file()
            && let Ok(contents) = read_secret(path)
        {
            files.push(SecretFile { key, contents });
        }
    }
    files
}
