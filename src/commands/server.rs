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
use crate::{log, signal, traces};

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

// For compatibility with `piko server status` of Piko in Go.
#[derive(clap::Subcommand)]
enum Command {
    Status(status::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let flags = match args.command {
        Some(Command::Status(args)) => return status::run(args),
        None => args.flags,
    };
    let (config, seen) = process::load_with_keys(&flags)?;
    process::init(&config.log, &flags, &config);
    pinned::check(&flags, &config)?;
    let workers = Workers::start(process::threads()?).context("failed to start threads")?;
    process::block_on(serve(config, workers, &flags, seen))?
}

/// `seen` is the file at startup, so that a reload can report changed keys that need a restart.
async fn serve(
    config: Config,
    workers: Arc<Workers>,
    flags: &Flags<Config>,
    seen: FileKeys,
) -> anyhow::Result<ExitCode> {
    let signals = signal::shutdown();
    let mut hangup = signal::hangup().context("listen for SIGHUP")?;
    let (traces, unsent) = traces::new(&config.traces)?;
    let traces_config = config.traces.clone();
    let secrets = secret_files(&config);
    let mut applied = seen.clone();
    // Startup may wait for plugins to compile.
    let starting = Node::start(config, workers, traces.clone());
    let Some(node) = signals.first.run_until_cancelled(starting).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let node = node.context("failed to run server")?;
    let export = unsent.map(|unsent| unsent.start(&traces_config, "piko-server", node.id()));
    let mut joining = Box::pin(node.join());
    let mut joined = false;
    let mut ready = false;
    loop {
        let reply = tokio::select! {
            () = signals.first.cancelled() => break,
            result = &mut joining, if !joined => {
                match result {
                    Ok(0) => info!(node.id = node.id(), "running alone"),
                    Ok(nodes) => info!(node.id = node.id(), nodes, "joined the cluster"),
                    Err(e) => {
                        drop(joining);
                        node.shutdown().await;
                        return Err(e).context("failed to run server");
                    }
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
        // Compiling a plugin may take longer than the shutdown grace period.
        let reload = reload(&node, &traces, flags, &seen, &mut applied, &secrets);
        let Some(result) = signals.first.run_until_cancelled(reload).await else { break };
        node.record_reload(&result);
        match &result {
            Ok(ReloadReport { needs_restart, .. }) if needs_restart.is_empty() => {}
            Ok(ReloadReport { needs_restart, .. }) => {
                let keys = needs_restart.join(", ");
                warn!(keys, "reload: these keys have changed since the start and need a restart");
            }
            Err(error) => warn!("reload: configuration refused, nothing changed: {error}"),
        }
        if let Some(reply) = reply {
            // The admin client may have disconnected.
            let _ = reply.send(result);
        }
    }
    drop(joining);
    tokio::select! {
        () = node.shutdown() => {}
        () = signals.second.cancelled() => warn!("second signal received, exiting immediately"),
    }
    if let Some(export) = export {
        export.finish().await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Rereads the configuration and applies the reloadable keys (docs/operate/reload.md). On any error, nothing is
/// applied.
async fn reload(
    node: &Node,
    traces: &Traces,
    flags: &Flags<Config>,
    started_with: &FileKeys,
    applied: &mut FileKeys,
    secrets: &[SecretFile],
) -> ReloadResult {
    let (config, now) = process::load_with_keys(flags).map_err(|e| process::error_chain(&e))?;
    now.check_not_emptied(applied).map_err(|e| e.to_string())?;
    let log = config.log.clone();
    let ratio = traces::sample_ratio(&config.traces);
    let new_secrets = secret_files(&config).into_iter().filter(|file| !secrets.contains(file));
    // The node logs the other warnings, since it knows which settings wait for a restart.
    let warnings = piko_config::source_warnings(flags, &config, &process::known_variables());
    let result = node.reload(config).await.map_err(|e| e.to_string())?;
    for warning in warnings {
        warn!("{warning}");
    }
    applied.clone_from(&now);
    log::set(&log);
    traces.set_ratio(ratio);
    info!(loaded = result.loaded, plugins = result.total, log.level = log.level, "reloaded");
    let mut needs_restart: Vec<_> =
        started_with.changed(&now).into_iter().filter(|key| node.needs_restart(key)).collect();
    for (key, _) in new_secrets {
        if !needs_restart.iter().any(|listed| listed == key) {
            needs_restart.push(key.to_owned());
        }
    }
    Ok(ReloadReport { loaded_plugins: result.loaded, needs_restart })
}

/// A key, and the contents of its file.
type SecretFile = (&'static str, String);

/// A node reads these only at its start. A pipe is left out, since it can be read only once.
fn secret_files(Config { cluster, .. }: &Config) -> Vec<SecretFile> {
    let files = [
        ("cluster.secret_file", &cluster.secret_file),
        ("cluster.accepted_secret_file", &cluster.accepted_secret_file),
    ];
    let read = files.into_iter().filter_map(|(key, path)| {
        Some((key, read_secret(path.as_ref().filter(|path| path.is_file())?).ok()?))
    });
    read.collect()
}
