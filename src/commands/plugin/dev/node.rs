//! The local node, with an agent and the service behind it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use piko_agent::config::AgentConfig;
use piko_agent::{Agent, AgentError, Event};
use piko_gateway::config::Config;
use piko_gateway::{Node, Workers};
use piko_plugin_host::PluginConfig;
use piko_telemetry::traces::Traces;
use piko_units::{BindAddr, ConfigSpec as _, HumanDuration};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::args::Args;
use super::{echo, output};
use crate::commands::support::process;

const DEFAULT_ENDPOINT: &str = "app";
/// Short, so that the command exits promptly.
const GRACE: HumanDuration = HumanDuration::secs(2);

pub(super) struct DevNode {
    node: Node,
    /// The node's configuration without the plugin under development.
    base: Config,
    agent: JoinHandle<Result<(), AgentError>>,
    stop_agent: CancellationToken,
    _echo: JoinSet<()>,
    loaded: Option<Snapshot>,
    version: u32,
}

/// A private copy of the component. The node watches its plugins' files, and must not load what a failed build left.
struct Snapshot(PathBuf);

impl Drop for Snapshot {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl DevNode {
    /// Starts a node that responds with 503 until a plugin is loaded.
    pub(super) async fn start(args: &Args) -> anyhow::Result<DevNode> {
        let base = base_config(args)?;
        let mut config = base.clone();
        config.plugins.push(builtin("not-built-yet", "maintenance", "the plugin is not built yet\n".into()));
        let workers = Workers::start(process::threads()?).context("failed to start threads")?;
        let node = Node::start(config, workers, Traces::default())
            .await
            .with_context(|| format!("failed to start a node with --port {}", args.port))?;
        node.mark_ready().await;

        let mut echo = JoinSet::new();
        let service = if let Some(addr) = &args.upstream {
            addr.clone()
        } else {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let addr = listener.local_addr()?;
            echo.spawn(echo::serve(listener));
            addr.to_string()
        };
        let default = [DEFAULT_ENDPOINT.to_owned()];
        let names = if args.endpoints.is_empty() { &default[..] } else { &args.endpoints };
        let endpoints = names.iter().map(|name| format!("{name}/{service}")).collect();
        let mut config = AgentConfig { endpoints, grace_period: GRACE, ..AgentConfig::default() };
        config.connect.url = format!("http://{}", node.local().upstream);

        let stop_agent = CancellationToken::new();
        let (connected, mut up) = watch::channel(false);
        let on_event = move |event| {
            connected.send_replace(matches!(event, Event::Connected { .. }));
        };
        let agent = Agent::new(config).context("invalid --upstream or --endpoint")?;
        let mut agent = tokio::spawn(agent.run(stop_agent.clone(), on_event));
        tokio::select! {
            Ok(_) = up.wait_for(|up| *up) => {}
            ended = &mut agent => {
                ended??;
                bail!("the agent exited");
            }
        }
        Ok(DevNode { node, base, agent, stop_agent, _echo: echo, loaded: None, version: 0 })
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.node.local().proxy
    }

    /// The number of successful loads.
    pub(super) fn version(&self) -> u32 {
        self.version
    }

    /// Replaces the plugin. On error, the previous one keeps running.
    pub(super) async fn load(&mut self, mut plugin: PluginConfig) -> anyhow::Result<()> {
        let snapshot =
            Snapshot(std::env::temp_dir().join(format!("piko-dev-{:032x}.wasm", rand::random::<u128>())));
        let built = std::mem::replace(&mut plugin.path, snapshot.0.clone());
        std::fs::copy(&built, &snapshot.0).with_context(|| format!("copy {}", built.display()))?;
        plugin.wait_until_loaded = true;
        let mut config = self.base.clone();
        config.plugins.push(plugin);
        config.validate().map_err(|invalid| anyhow::anyhow!("{}: {}", invalid.key, invalid.message))?;
        if let Err(e) = self.node.reload(config).await {
            let message = process::error_chain(&e.into());
            bail!(message.replace(&*snapshot.0.to_string_lossy(), &built.to_string_lossy()));
        }
        self.loaded = Some(snapshot);
        self.version += 1;
        Ok(())
    }

    pub(super) async fn shutdown(self) {
        self.stop_agent.cancel();
        let _ = self.agent.await;
        self.node.shutdown().await;
    }
}

fn base_config(args: &Args) -> anyhow::Result<Config> {
    let mut config = Config { grace_period: GRACE, ..Config::default() };
    let any: BindAddr = "127.0.0.1:0".parse()?;
    config.proxy.bind_addr = format!("127.0.0.1:{}", args.port).parse()?;
    config.upstream.bind_addr = any.clone();
    config.admin.bind_addr = any.clone();
    config.cluster.gossip.bind_addr = Some(any.clone());
    config.cluster.peer.bind_addr = Some(any);
    // A random secret keeps other local processes from joining.
    config.cluster.secret =
        Some(format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()).into());
    config.proxy.access_log.fields = output::ACCESS_FIELDS.map(str::to_owned).into();
    if args.endpoints.is_empty() {
        let routes = serde_yaml::from_str(&format!("routes: []\ndefault: {DEFAULT_ENDPOINT}"))?;
        config.plugins.push(builtin("default-endpoint", "path-router", routes));
    }
    Ok(config)
}

fn builtin(name: &str, builtin: &str, config: serde_yaml::Value) -> PluginConfig {
    PluginConfig { config, ..PluginConfig::new(name, format!("builtin:{builtin}")) }
}
