//! The `piko plugin dev` command: a local node that rebuilds and reloads a plugin on every change.

mod args;
mod echo;
mod keys;
mod node;
mod output;
mod watch;

use std::process::ExitCode;

pub(super) use args::Args;
use node::DevNode;
use output::print_line;
use watch::Watcher;

use super::project::Project;
use crate::commands::support::process;
use crate::signal;

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let project = Project::open(&args.project)?;
    output::init();
    process::block_on(serve(args, &project))??;
    Ok(ExitCode::SUCCESS)
}

async fn serve(args: &Args, project: &Project) -> anyhow::Result<()> {
    let signals = signal::shutdown();
    let mut node = DevNode::start(args, &project.wasm).await?;
    let example = match node.endpoints().first() {
        Some(endpoint) => format!(" -H 'x-piko-endpoint: {endpoint}'"),
        None => String::new(),
    };
    print_line(&format!("listening; try: curl http://{}/hello{example}", node.addr()));
    tokio::select! {
        () = rebuild_on_change(args, project, &mut node) => {}
        () = signals.first.cancelled() => {}
    }
    tokio::select! {
        () = node.shutdown() => {}
        () = signals.second.cancelled() => {}
    }
    Ok(())
}

async fn rebuild_on_change(args: &Args, project: &Project, node: &mut DevNode) {
    // Created before the first build, so that an edit during a build triggers another.
    let mut watcher = Watcher::new(keys::file(args));
    loop {
        match rebuild(args, project, node).await {
            Ok(()) => print_line(&format!("loaded version {}; watching for changes", node.version())),
            Err(e) => {
                for line in process::error_chain(&e).lines() {
                    print_line(line);
                }
                print_line(&match node.version() {
                    0 => "nothing is loaded; watching for changes".into(),
                    version => format!("keeping version {version}; watching for changes"),
                });
            }
        }
        print_line(&format!("{} changed", watcher.changed().await.display()));
    }
}

async fn rebuild(args: &Args, project: &Project, node: &mut DevNode) -> anyhow::Result<()> {
    let mut config = keys::read(args, &project.wasm)?;
    project.build().await?;
    if args.node.is_none() {
        keys::name_in_any_of(&mut config, &project.wasm).await;
    }
    node.load(config, &project.wasm).await
}
