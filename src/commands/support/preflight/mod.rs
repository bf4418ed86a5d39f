//! Preflight checks of a configuration against its environment: files, certificates, built-in plugins and,
//! optionally, ports, names and other plugins.
//!
//! A configuration may be checked on a different machine than it is meant for, so a missing resource is only a warning
//! unless `--live` is set.

mod files;
mod finding;
mod net;
#[cfg(feature = "server")]
mod plugins;
#[cfg(feature = "server")]
mod server;

use std::net::SocketAddr;
use std::path::PathBuf;

use piko_agent::config::{AgentConfig, ForwardConfig};
use piko_net::tls::{ClientTlsConfig, ServerTlsConfig};
use piko_units::{BindAddr, Invalid};

use finding::Finding;

/// The external resources that a configuration refers to, each with its key.
#[derive(Default)]
pub(crate) struct Preflight {
    /// Files that are only checked for readability.
    files: Vec<(String, PathBuf)>,
    /// Files of key sets.
    key_sets: Vec<(String, PathBuf)>,
    /// Addresses to bind. The flag is set if UDP is bound too.
    ports: Vec<(String, BindAddr, bool)>,
    /// Addresses to bind for UDP only.
    udp_ports: Vec<(String, SocketAddr)>,
    /// The ports are not expected to be free.
    ports_held: bool,
    server_tls: Vec<(String, ServerTlsConfig)>,
    client_tls: Vec<(String, ClientTlsConfig)>,
    /// Host names, with or without a port.
    hosts: Vec<(String, String)>,
    #[cfg(feature = "server")]
    plugins: Vec<(String, piko_plugin_host::PluginConfig)>,
    #[cfg(feature = "server")]
    plugin_methods: piko_plugin_host::AuthMethods,
    /// A file of the policies that cannot be used.
    policies: Option<Invalid>,
}

impl Preflight {
    /// Runs the checks. `live` means that the configuration is meant for this machine.
    pub(crate) fn findings(&self, live: bool) -> Vec<Finding> {
        let mut all = self.port_conflicts();
        all.extend(self.files.iter().filter_map(|(key, path)| files::readable(key, path)));
        all.extend(self.key_sets.iter().filter_map(|(key, path)| files::regular(key, path)));
        all.extend(self.server_tls.iter().flat_map(|(key, tls)| files::server(key, tls)));
        all.extend(self.client_tls.iter().flat_map(|(key, tls)| files::client(key, tls)));
        all.extend(self.policies.iter().map(|invalid| Finding::new(&invalid.key, invalid.message.clone())));
        if live && !self.ports_held {
            all.extend(self.ports.iter().filter_map(|(key, addr, udp)| net::free(key, addr, *udp)));
            all.extend(self.udp_ports.iter().filter_map(|(key, addr)| net::free_udp(key, *addr)));
            all.extend(self.hosts.iter().filter_map(|(key, host)| net::resolves(key, host)));
        }
        #[cfg(feature = "server")]
        plugins::check(&self.plugins, &self.plugin_methods, live, &mut all);
        all
    }

    pub(crate) fn port_conflicts(&self) -> Vec<Finding> {
        net::conflicts(&self.ports)
    }

    fn file(&mut self, key: impl Into<String>, path: Option<PathBuf>) {
        self.files.extend(path.map(|path| (key.into(), path)));
    }

    pub(crate) fn for_agent(config: &AgentConfig) -> Preflight {
        let mut preflight = Preflight::default();
        if config.server.enabled {
            preflight.ports.push(("server.bind_addr".into(), config.server.bind_addr.clone(), false));
        }
        preflight.client_tls.push(("connect.tls".into(), config.connect.tls.clone()));
        preflight.file("connect.token_file", config.connect.token_file.clone());
        preflight.hosts.extend(host_of(&config.connect.url).map(|host| ("connect.url".to_owned(), host)));
        for (i, listener) in config.listeners.iter().enumerate() {
            preflight.client_tls.push((format!("listeners[{i}].tls"), listener.tls.clone()));
        }
        let short = config.listeners.len();
        for (i, listener) in config.resolve_all().unwrap_or_default().iter().enumerate() {
            if !listener.destinations().is_empty() {
                continue;
            }
            let key = match i.checked_sub(short) {
                None => format!("listeners[{i}].addr"),
                Some(i) => format!("endpoints[{i}]"),
            };
            preflight.hosts.extend(host_of(&listener.service.to_string()).map(|host| (key, host)));
        }
        preflight
    }

    pub(crate) fn for_forward(config: &ForwardConfig) -> Preflight {
        let mut preflight = Preflight::default();
        preflight.client_tls.push(("connect.tls".into(), config.connect.tls.clone()));
        preflight.file("connect.token_file", config.connect.token_file.clone());
        preflight.hosts.extend(host_of(&config.connect.url).map(|host| ("connect.url".to_owned(), host)));
        let ports = config.resolve().unwrap_or_default().into_iter().enumerate();
        preflight.ports.extend(ports.map(|(i, port)| (format!("ports[{i}].addr"), port.addr, false)));
        preflight
    }
}

/// The `host[:port]` of a URL or address, or `None` if it has none.
fn host_of(text: &str) -> Option<String> {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    (!host.is_empty() && !text.starts_with("unix:")).then(|| host.to_owned())
}
