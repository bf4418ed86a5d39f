//! The `piko plugin dev` command: a local node that rebuilds and reloads a plugin on every change.

mod echo;
mod node;
mod output;
mod project;
mod watch;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use node::DevNode;
use output::print_line;
use project::Project;
use watch::Watcher;

use crate::commands::support::process;
use crate::signal;

/// Run a plugin in a local node, and rebuild and reload it whenever a source file changes.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin dev my-plugin --upstream 4000")]
pub(crate) struct Args {
    /// Project directory. All other paths are relative to it.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Port for client requests, on loopback. 0 picks a free port.
    #[arg(long, value_name = "port", default_value = "8000")]
    port: u16,
    /// Service that receives forwarded requests: a port, host:port or URL. Default: an echo service.
    #[arg(long, value_name = "addr")]
    upstream: Option<String>,
    /// Endpoint to serve, which clients or the plugin then name. Repeatable. Default: every request goes to `app`.
    #[arg(long = "endpoint", value_name = "endpoint")]
    endpoints: Vec<String>,
    /// YAML file with the plugin's keys, such as config, backends and secrets. Default: dev.yaml, if it exists.
    #[arg(long, value_name = "file")]
    keys: Option<PathBuf>,
    /// Shell command that builds the component. Default: detected from Cargo.toml, go.mod, package.json or Makefile.
    #[arg(long, value_name = "command")]
    build: Option<String>,
    /// Component that the build produces. Default: `plugin` in cases.yaml.
    #[arg(long, value_name = "file")]
    wasm: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    std::env::set_current_dir(&args.dir).with_context(|| format!("open {}", args.dir.display()))?;
    let project = Project::detect(args)?;
    output::init();
    process::block_on(serve(args, &project))??;
    Ok(ExitCode::SUCCESS)
}

async fn serve(args: &Args, project: &Project) -> anyhow::Result<()> {
    let signals = signal::shutdown();
    let mut node = DevNode::start(args).await?;
    let example = match args.endpoints.first() {
        Some(endpoint) => format!(" -H 'x-piko-endpoint: {endpoint}'"),
        None => String::new(),
    };
    print_line(&format!("listening; try: curl http://{}/hello{example}", node.addr()));
    tokio::select! {
        () = rebuild_on_change(project, &mut node) => {}
        () = signals.first.cancelled() => {}
    }
    tokio::select! {
        () = node.shutdown() => {}
        () = signals.second.cancelled() => {}
    }
    Ok(())
}

async fn rebuild_on_change(project: &Project, node: &mut DevNode) {
    // Created before the first build, so that an edit during a build triggers another.
    let mut watcher = Watcher::new(project.keys_file());
    loop {
        match rebuild(project, node).await {
            Ok(()) => print_line(&format!("loaded version {}; watching for changes", node.version())),
            Err(e) => {
                process::error_chain(&e).lines().for_each(print_line);
                print_line(&match node.version() {
                    0 => "nothing is loaded; watching for changes".into(),
                    version => format!("keeping version {version}; watching for changes"),
                });
            }
        }
        print_line(&format!("{} changed", watcher.changed().await.display()));
    }
}

async fn rebuild(project: &Project, node: &mut DevNode) -> anyhow::Result<()> {
    let plugin = project.plugin()?;
    project.build().await?;
    node.load(plugin).await
}
