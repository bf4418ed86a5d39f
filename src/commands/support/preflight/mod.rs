//! Preflight checks of a configuration against its environment: files, certificates and, optionally, ports, names
//! and plugins.
//!
//! A configuration may be checked on a different machine than it is meant for, so a missing resource is only a warning
//! unless `--live` is set.

mod files;
mod finding;
mod net;
mod plugins;

use std::net::SocketAddr;
use std::path::PathBuf;

use piko_agent::config::{AgentConfig, ForwardConfig};
use piko_gateway::config::{Config, ProxyConfig};
use piko_net::tls::{ClientTlsConfig, ServerTlsConfig};
use piko_plugin_host::PluginConfig;
use piko_units::{BindAddr, Invalid};

use finding::Finding;

/// The external resources that a configuration refers to, each with its key.
#[derive(Default)]
pub(crate) struct Preflight {
    /// Files that are only checked for readability.
    files: Vec<(String, PathBuf)>,
    /// Addresses to bind. The flag is set if UDP is bound too.
    ports: Vec<(String, BindAddr, bool)>,
    /// Addresses to bind for UDP only.
    udp_ports: Vec<(String, SocketAddr)>,
    server_tls: Vec<(String, ServerTlsConfig)>,
    client_tls: Vec<(String, ClientTlsConfig)>,
    /// Host names, with or without a port.
    hosts: Vec<(String, String)>,
    plugins: Vec<(String, PluginConfig)>,
    /// A file of the policies that cannot be used.
    policies: Option<Invalid>,
}

impl Preflight {
    /// Runs the checks. `live` means that the configuration is meant for this machine.
    pub(crate) fn findings(&self, live: bool) -> Vec<Finding> {
        let mut all = net::conflicts(&self.ports);
        all.extend(self.files.iter().filter_map(|(key, path)| files::readable(key, path)));
        all.extend(self.server_tls.iter().flat_map(|(key, tls)| files::server(key, tls)));
        all.extend(self.client_tls.iter().flat_map(|(key, tls)| files::client(key, tls)));
        all.extend(self.policies.iter().map(|invalid| Finding::new(&invalid.key, invalid.message.clone())));
        if live {
            all.extend(self.ports.iter().filter_map(|(key, addr, udp)| net::free(key, addr, *udp)));
            all.extend(self.udp_ports.iter().filter_map(|(key, addr)| net::free_udp(key, *addr)));
            all.extend(self.hosts.iter().filter_map(|(key, host)| net::resolves(key, host)));
            // Skip plugins that are already reported as unreadable.
            let is_readable = |(key, _): &&(String, _)| all.iter().all(|finding| finding.key != *key);
            let readable: Vec<_> = self.plugins.iter().filter(is_readable).collect();
            all.extend(plugins::load(&readable));
        }
        all
    }

    fn file(&mut self, key: impl Into<String>, path: Option<PathBuf>) {
        self.files.extend(path.map(|path| (key.into(), path)));
    }

    fn jwks(&mut self, key: String, endpoint: &str) {
        let path = endpoint.strip_prefix("file://").map(PathBuf::from);
        self.file(format!("{key}.jwks.endpoint"), path);
    }

    fn certificates(&mut self, proxy: &ProxyConfig) {
        match proxy.tls.cert {
            Some(_) => self.server_tls.insert(0, ("proxy.tls".into(), proxy.tls.clone())),
            None => self.file("proxy.tls.client_cas", proxy.tls.client_cas.clone()),
        }
        for (i, files) in proxy.certificates.iter().enumerate() {
            let (cert, key) = (Some(files.cert.clone()), Some(files.key.clone()));
            let tls = ServerTlsConfig { cert, key, client_cas: None };
            self.server_tls.push((format!("proxy.certificates[{i}]"), tls));
        }
        self.client_tls.push(("proxy.acme.tls".into(), proxy.acme.tls.clone()));
        // A bare name is looked up in the node's `PATH`, which may differ from this process's.
        let program = proxy.acme.dns_command.first().filter(|program| program.contains('/'));
        self.file("proxy.acme.dns_command", program.map(PathBuf::from));
    }

    fn public_ports(&mut self, proxy: &ProxyConfig) {
        let redirect = proxy.redirect_bind_addr.clone();
        self.ports.extend(redirect.map(|addr| ("proxy.redirect_bind_addr".to_owned(), addr, false)));
        let ip = proxy.ports.bind_ip.parse().unwrap_or_else(|_| proxy.bind_addr.socket().ip());
        for (name, endpoint) in &proxy.endpoints {
            let Some(port) = endpoint.port else { continue };
            let (key, addr) = (format!("proxy.endpoints.{name}.port"), SocketAddr::new(ip, port));
            if endpoint.udp {
                self.udp_ports.push((key, addr));
            } else if let Ok(addr) = addr.to_string().parse::<BindAddr>() {
                self.ports.push((key, addr, false));
            }
        }
    }

    pub(crate) fn for_server(config: &Config) -> Preflight {
        let mut preflight = Preflight::default();
        let cluster = &config.cluster;
        preflight.policies = piko_gateway::check_policy_files(&config.proxy).err();
        preflight.ports = vec![
            ("proxy.bind_addr".into(), config.proxy.bind_addr.clone(), false),
            ("upstream.bind_addr".into(), config.upstream.bind_addr.clone(), false),
            ("admin.bind_addr".into(), config.admin.bind_addr.clone(), false),
            ("cluster.gossip.bind_addr".into(), cluster.gossip_bind(), true),
            ("cluster.peer.bind_addr".into(), cluster.peer_bind(), false),
        ];
        preflight.server_tls = vec![
            ("upstream.tls".into(), config.upstream.tls.clone()),
            ("admin.tls".into(), config.admin.tls.clone()),
            ("cluster.peer.tls".into(), cluster.peer.tls.server()),
        ];
        preflight.client_tls = vec![("cluster.peer.tls.client".into(), cluster.peer.tls.client.clone())];
        preflight.certificates(&config.proxy);
        preflight.public_ports(&config.proxy);
        preflight.file("cluster.secret_file", cluster.secret_file.clone());
        preflight.file("proxy.error_pages.dir", config.proxy.error_pages.dir.clone());
        for (i, plugin) in config.plugins.iter().enumerate() {
            let key = format!("plugins[{i}].path");
            if plugin.is_file() {
                preflight.file(&key, Some(plugin.path.clone()));
            }
            preflight.plugins.push((key, plugin.clone()));
        }
        let ports = [
            ("proxy", &config.proxy.auth),
            ("upstream", &config.upstream.auth),
            ("admin", &config.admin.auth),
        ];
        for (port, auth) in ports {
            preflight.jwks(format!("{port}.auth"), &auth.jwks.endpoint);
        }
        for (i, tenant) in config.upstream.tenants.iter().enumerate() {
            preflight.jwks(format!("upstream.tenants[{i}].auth"), &tenant.auth.jwks.endpoint);
        }
        for (id, tenant) in &config.proxy.tenants {
            preflight.jwks(format!("proxy.tenants.{id}.auth"), &tenant.auth.jwks.endpoint);
        }
        preflight.hosts = cluster.join.iter().map(|host| ("cluster.join".to_owned(), host.clone())).collect();
        preflight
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
        for (i, listener) in config.resolve().unwrap_or_default().iter().enumerate() {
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
