//! The external resources of a node's configuration.

use std::net::SocketAddr;
use std::path::PathBuf;

use piko_gateway::config::{Config, ProxyConfig};
use piko_net::tls::ServerTlsConfig;
use piko_units::BindAddr;
use url::Url;

use super::Preflight;

impl Preflight {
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
        preflight.client_tls.push(("store.tls".into(), config.store.tls.clone()));
        for (i, webhook) in config.events.webhooks.iter().enumerate() {
            preflight.file(format!("events.webhooks[{i}].secret_file"), webhook.secret_file.clone());
        }
        preflight.certificates(&config.proxy);
        preflight.public_ports(&config.proxy);
        preflight.file("dynamic.token_file", config.dynamic.token_file.clone());
        preflight.file("cluster.secret_file", cluster.secret_file.clone());
        preflight.file("cluster.accepted_secret_file", cluster.accepted_secret_file.clone());
        preflight.file("cluster.previous_secret_file", cluster.previous_secret_file.clone());
        preflight.file("proxy.error_pages.dir", config.proxy.error_pages.dir.clone());
        preflight.plugin_methods = config.plugin_methods();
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

    /// For a running node, which holds its own ports. Conflicts among them are still found.
    pub(crate) fn with_ports_held(self, ports_held: bool) -> Preflight {
        Preflight { ports_held, ..self }
    }

    fn jwks(&mut self, key: String, endpoint: &str) {
        let url = Url::parse(endpoint).ok().filter(|url| url.scheme() == "file");
        let path = url.and_then(|url| url.to_file_path().ok());
        self.key_sets.extend(path.map(|path| (format!("{key}.jwks.endpoint"), path)));
    }

    fn certificates(&mut self, proxy: &ProxyConfig) {
        match proxy.tls.cert {
            Some(_) => self.server_tls.insert(0, ("proxy.tls".into(), proxy.tls.clone())),
            None => self.file("proxy.tls.client_cas", proxy.tls.client_cas.clone()),
        }
        for (i, files) in proxy.certificates.iter().enumerate() {
            let cert = Some(files.cert.clone());
            let key = Some(files.key.clone());
            let tls = ServerTlsConfig { cert, key, client_cas: None };
            self.server_tls.push((format!("proxy.certificates[{i}]"), tls));
        }
        self.client_tls.push(("proxy.acme.tls".into(), proxy.acme.tls.clone()));
        let hmac_key = proxy.acme.external_account.hmac_key_file.clone();
        self.file("proxy.acme.external_account.hmac_key_file", hmac_key);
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
            let key = format!("proxy.endpoints.{name}.port");
            let addr = SocketAddr::new(ip, port);
            if endpoint.udp {
                self.udp_ports.push((key, addr));
            } else if let Ok(addr) = addr.to_string().parse::<BindAddr>() {
                self.ports.push((key, addr, false));
            }
        }
    }
}
