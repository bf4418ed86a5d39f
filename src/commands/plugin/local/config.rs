//! The configuration of a local node: the policies and plugins of a node's file, without its ports, cluster and data.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context as _;
use piko_auth::sign::Signer;
use piko_gateway::config::{Config, ProxyConfig};
use piko_plugin_host::PluginConfig;
use piko_units::{BindAddr, HumanDuration};
use serde_json::{Map, Value};

/// Short, so that the command exits promptly.
pub(super) const GRACE: HumanDuration = HumanDuration::secs(2);

/// Reads a node's file. Its variables are expanded, unless the file is valid only without that.
pub(crate) fn read(path: &Path) -> anyhow::Result<Config> {
    let read = |expand| piko_config::check_file::<Config>(path, expand);
    Ok(read(true).or_else(|error| read(false).map_err(|_| error))?)
}

/// Keeps what decides on a request, for a node that listens only on loopback and writes nothing.
pub(crate) fn confine(file: Config, port: u16) -> anyhow::Result<Config> {
    let any: BindAddr = "127.0.0.1:0".parse()?;
    let default = ProxyConfig::default();
    let mut proxy = ProxyConfig {
        bind_addr: format!("127.0.0.1:{port}").parse()?,
        advertise_addr: default.advertise_addr,
        proxy_protocol: false,
        agent_host: default.agent_host,
        ports: default.ports,
        access_log: default.access_log,
        tls: default.tls,
        certificates: default.certificates,
        acme: default.acme,
        redirect_bind_addr: None,
        ..file.proxy
    };
    for entry in proxy.endpoints.values_mut() {
        entry.port = None;
        entry.udp = false;
        entry.tls = None;
    }
    let mut config = Config { proxy, plugins: file.plugins, grace_period: GRACE, ..Config::default() };
    for plugin in &mut config.plugins {
        plugin.wait_until_loaded = true;
    }
    config.upstream.bind_addr = any.clone();
    config.admin.bind_addr = any.clone();
    config.cluster.gossip.bind_addr = Some(any.clone());
    config.cluster.peer.bind_addr = Some(any);
    // These keep other local processes from joining and listening.
    config.cluster.secret = Some(random_key().into());
    config.upstream.auth.hmac_secret_key = random_key().into();
    Ok(config)
}

pub(crate) fn random_key() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

pub(crate) fn sign(key: &str, claims: &Map<String, Value>) -> anyhow::Result<String> {
    Ok(Signer::from_text(key)?.sign(claims, None)?)
}

/// Makes `wasm` the component of the entry with that file name, or with its name without `.wasm`. Returns that entry.
pub(crate) fn substitute<'c>(config: &'c mut Config, wasm: &Path) -> anyhow::Result<&'c mut PluginConfig> {
    let normal = |name: &str| name.trim_start_matches("builtin:").replace('_', "-");
    let stem = |path: &Path| normal(&path.file_stem().unwrap_or_default().to_string_lossy());
    let own = stem(wasm);
    let names = Vec::from_iter(config.plugins.iter().map(|plugin| plugin.name.clone()));
    let by_file = || config.plugins.iter().position(|plugin| stem(&plugin.path) == own);
    let at = names.iter().position(|name| normal(name) == own).or_else(by_file).with_context(|| {
        format!(
            "none of the node's plugins {names:?} is {}: give its entry that path, or the name {own}",
            wasm.display()
        )
    })?;
    let plugin = &mut config.plugins[at];
    plugin.path = wasm.to_owned();
    plugin.sha256 = String::new();
    Ok(plugin)
}

/// The endpoints that the file names, other than by a pattern.
pub(crate) fn endpoints(config: &Config) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(config.plugins.iter().flat_map(|plugin| plugin.endpoints.clone()));
    for (name, entry) in &config.proxy.endpoints {
        let tenant = name.split_once('/').map_or(String::new(), |(tenant, _)| format!("{tenant}/"));
        let targets = entry.routes.iter().filter_map(|route| route.endpoint.as_ref());
        names.extend(
            targets.map(|target| if target.contains('/') { target.clone() } else { tenant.clone() + target }),
        );
        names.insert(name.clone());
    }
    names.retain(|name| !name.contains(['*', '?']));
    names
}
