//! The local node, with an agent and the service behind it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use piko_gateway::config::Config;
use piko_plugin_host::PluginConfig;
use piko_units::ConfigSpec as _;
use tokio::task::JoinSet;

use super::args::Args;
use super::{echo, keys, output};
use crate::commands::plugin::local::{LocalNode, config, server};
use crate::commands::support::process;

const DEFAULT_ENDPOINT: &str = "app";

pub(super) struct DevNode {
    local: LocalNode,
    /// The configuration that it has started with, of which only `proxy` and `plugins` change.
    base: Config,
    /// Those that clients can name. Without any, every request goes to [`DEFAULT_ENDPOINT`].
    endpoints: Vec<String>,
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
    pub(super) async fn start(args: &Args, wasm: &Path) -> anyhow::Result<DevNode> {
        let mut endpoints = args.endpoints.clone();
        if args.node.is_some() && endpoints.is_empty() {
            endpoints.extend(config::endpoints(&keys::read(args, wasm)?));
        }
        let mut base = config::confine(Config::default(), args.port)?;
        base.proxy.access_log.fields = output::ACCESS_FIELDS.map(str::to_owned).into();
        let mut config = base.clone();
        config.plugins.push(builtin("not-built-yet", "maintenance", "the plugin is not built yet\n".into()));
        let started = LocalNode::start(config).await;
        let mut local =
            started.with_context(|| format!("failed to start a node with --port {}", args.port))?;

        let mut echo = JoinSet::new();
        let service = match &args.upstream {
            Some(addr) => addr.clone(),
            None => server::start(&mut echo, echo::respond).await?.to_string(),
        };
        let default = [DEFAULT_ENDPOINT.to_owned()];
        let names = if endpoints.is_empty() { &default[..] } else { &endpoints };
        let services = Vec::from_iter(names.iter().map(|name| (name.clone(), service.clone())));
        local.listen(&services).await.context("invalid --upstream or --endpoint")?;
        Ok(DevNode { local, base, endpoints, _echo: echo, loaded: None, version: 0 })
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.local.node.local().proxy
    }

    pub(super) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// The number of successful loads.
    pub(super) fn version(&self) -> u32 {
        self.version
    }

    /// Replaces the policies and plugins with those of `file`, one of which is `built`. On error, the previous ones stay.
    pub(super) async fn load(&mut self, file: Config, built: &Path) -> anyhow::Result<()> {
        let snapshot =
            Snapshot(std::env::temp_dir().join(format!("piko-dev-{:032x}.wasm", rand::random::<u128>())));
        std::fs::copy(built, &snapshot.0).with_context(|| format!("copy {}", built.display()))?;
        let Config { proxy, plugins, .. } = config::confine(file, self.base.proxy.bind_addr.socket().port())?;
        let mut config = Config { proxy, plugins, ..self.base.clone() };
        config.proxy.access_log.clone_from(&self.base.proxy.access_log);
        for plugin in config.plugins.iter_mut().filter(|plugin| plugin.path == built) {
            plugin.path.clone_from(&snapshot.0);
        }
        if self.endpoints.is_empty() {
            let routes = serde_yaml::from_str(&format!("routes: []\ndefault: {DEFAULT_ENDPOINT}"))?;
            config.plugins.insert(0, builtin("default-endpoint", "path-router", routes));
        }
        config.validate().map_err(|invalid| anyhow::anyhow!("{}: {}", invalid.key, invalid.message))?;
        if let Err(e) = self.local.node.reload(config).await {
            let message = process::error_chain(&e.into());
            bail!(message.replace(&*snapshot.0.to_string_lossy(), &built.to_string_lossy()));
        }
        self.loaded = Some(snapshot);
        self.version += 1;
        Ok(())
    }

    pub(super) async fn shutdown(self) {
        self.local.shutdown().await;
    }
}

fn builtin(name: &str, builtin: &str, config: serde_yaml::Value) -> PluginConfig {
    PluginConfig { config, ..PluginConfig::new(name, format!("builtin:{builtin}")) }
}
