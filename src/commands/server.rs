//! `piko server`: run a node until it is told to stop.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use piko_config::{FileKeys, Flags};
use piko_gateway::config::Config;
use piko_gateway::{Node, Order, ReloadReport, ReloadResult, Workers, is_taken};
use piko_telemetry::traces::Traces;
use tracing::{info, warn};

use crate::commands::{process, status};
use crate::{log, signal, traces};

/// Run a node.
#[derive(clap::Args)]
#[command(
    after_help = "Examples: piko server                                        alone, for a first try\n          \
                        piko server --config.path /etc/piko/server.yaml\n          \
                        piko server --cluster.join piko-1,piko-2 --cluster.secret-file cluster.secret"
)]
pub(crate) struct Args {
    #[command(flatten)]
    flags: Flags<Config>,
    #[command(subcommand)]
    command: Option<Command>,
}

// Piko in Go has `status` here.
#[derive(clap::Subcommand)]
enum Command {
    Status(status::Args),
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let flags = match args.command {
        Some(Command::Status(args)) => return status::run(args),
        None => args.flags,
    };
    let config = process::load(&flags)?;
    process::begin(&config.log, &flags, &config);
    let workers = Workers::start(process::threads()?).context("failed to start threads")?;
    process::block_on(serve(config, workers, &flags))?
}

async fn serve(config: Config, workers: Arc<Workers>, flags: &Flags<Config>) -> anyhow::Result<ExitCode> {
    let signals = signal::shutdown();
    let mut hangup = signal::hangup().context("listen for SIGHUP")?;
    // What the node runs with, to say later what of it is no longer in the file.
    let seen = piko_config::seen(flags)?;
    let (traces, unsent) = traces::new(&config.traces)?;
    let traced = config.traces.clone();
    // It may wait for plugins that are compiled.
    let starting = Node::start(config, workers, traces.clone());
    let Some(node) = signals.first.run_until_cancelled(starting).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let node = node.context("failed to run server")?;
    let export = unsent.map(|unsent| unsent.start(&traced, "piko-server", node.id()));
    let mut joining = Box::pin(node.join());
    let (mut joined, mut ready) = (false, false);
    loop {
        let reply = tokio::select! {
            () = signals.first.cancelled() => break,
            done = &mut joining, if !joined => {
                match done {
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
            // It may take a reload: keys do not come from a wrong address.
            () = node.be_ready(), if joined && !ready => {
                ready = true;
                continue;
            }
            Some(()) = hangup.recv() => None,
            Order::Reload(reply) = node.order() => Some(reply),
        };
        // Compiling a plugin may take longer than a node has to stop.
        let reload = reload(&node, &traces, flags, &seen);
        let Some(done) = signals.first.run_until_cancelled(reload).await else { break };
        match &done {
            Ok(ReloadReport { needs_restart, .. }) if needs_restart.is_empty() => {}
            Ok(ReloadReport { needs_restart, .. }) => {
                let keys = needs_restart.join(", ");
                warn!(keys, "reload: these keys have changed since the start and need a restart");
            }
            Err(why) => warn!("reload: configuration refused, nothing changed: {why}"),
        }
        if let Some(reply) = reply {
            // Who gave the order may be gone.
            let _ = reply.send(done);
        }
    }
    drop(joining);
    tokio::select! {
        () = node.shutdown() => {}
        () = signals.second.cancelled() => warn!("second signal: stopping at once"),
    }
    if let Some(export) = export {
        export.finish().await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads the configuration again and takes what a running node can take (docs/operations.md, "Reload"). All of it or,
/// where one thing is wrong, nothing.
async fn reload(
    node: &Node,
    traces: &Traces,
    flags: &Flags<Config>,
    started_with: &FileKeys,
) -> ReloadResult {
    let read = process::load(flags).and_then(|config| Ok((config, piko_config::seen(flags)?)));
    let (config, now) = read.map_err(|e| process::error_chain(&e))?;
    // A full disk leaves such a file, and so does who writes it just now. The defaults let everybody in.
    if now.is_empty() && !started_with.is_empty() {
        return Err("the file says nothing any more; if that is meant, restart the node".to_owned());
    }
    let (log, ratio) = (config.log.clone(), traces::sample_ratio(&config.traces));
    let done = node.reload(config).await.map_err(|e| e.to_string())?;
    log::set(&log);
    traces.set_ratio(ratio);
    info!(loaded = done.loaded, plugins = done.total, log.level = log.level, "reloaded");
    let needs_restart = started_with.changed(&now).into_iter().filter(|key| !is_taken(key)).collect();
    Ok(ReloadReport { loaded_plugins: done.loaded, needs_restart })
}
