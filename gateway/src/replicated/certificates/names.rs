//! The names that need a certificate. They come from the configuration and from agents, never from a client's SNI.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_net::tls::ServerTls;
use url::Url;

use crate::cluster::Table;
use crate::config::{ProxyConfig, TlsMode, certificate_name, normal_domain};
use crate::replicated::reservations::Reservations;

/// Endpoints of one tenant that get a certificate under its domains. More need a wildcard.
const MAX_ENDPOINTS: usize = 1000;

pub(super) struct Names {
    /// `acme.names`.
    listed: Vec<String>,
    /// The hosts that the node itself serves.
    own_hosts: ArcSwap<Vec<String>>,
    has_wildcards: bool,
    /// Each tenant's prefix of endpoint names, and its domains.
    domains: ArcSwap<Vec<(String, Vec<String>)>>,
    reservations: Arc<Reservations>,
    table: Arc<Table>,
    tls: ServerTls,
}

impl Names {
    pub(super) fn new(
        config: &ProxyConfig,
        reservations: Arc<Reservations>,
        table: Arc<Table>,
        tls: ServerTls,
    ) -> Names {
        Names {
            listed: config.acme.names.iter().filter_map(|name| certificate_name(name)).collect(),
            own_hosts: ArcSwap::from_pointee(own_hosts(config)),
            has_wildcards: !config.acme.dns_command.is_empty(),
            domains: ArcSwap::from_pointee(domains(config)),
            reservations,
            table,
            tls,
        }
    }

    pub(super) fn reload(&self, config: &ProxyConfig) {
        self.own_hosts.store(Arc::new(own_hosts(config)));
        self.domains.store(Arc::new(domains(config)));
    }

    /// The names that need a certificate now.
    pub(super) fn current(&self) -> BTreeSet<String> {
        let reservations = self.reservations.table();
        let is_passthrough = |tls: &Option<TlsMode>| matches!(tls, Some(TlsMode::Passthrough));
        let mut found = Vec::clone(&self.own_hosts.load());
        found.extend(
            reservations
                .hosts()
                .filter(|(_, claim)| !is_passthrough(&claim.tls))
                .map(|(host, _)| host.to_owned()),
        );
        for (prefix, domains) in self.domains.load().iter() {
            if self.has_wildcards {
                found.extend(domains.iter().map(|domain| format!("*.{domain}")));
                continue;
            }
            for key in self.table.endpoints(prefix, MAX_ENDPOINTS) {
                let label = key.endpoint.as_str();
                if !label.contains('.') {
                    let hosts = domains.iter().map(|domain| format!("{label}.{domain}"));
                    found.extend(hosts.filter(|host| {
                        !reservations.host(host).is_some_and(|claim| is_passthrough(&claim.tls))
                    }));
                }
            }
        }
        let mut names = select(&self.listed, &found, self.has_wildcards);
        names.retain(|name| !self.tls.has_file_for(name));
        names
    }
}

fn own_hosts(config: &ProxyConfig) -> Vec<String> {
    let callbacks = config.logins.values().filter_map(|login| Url::parse(login.callback.as_ref()?).ok());
    let callbacks = callbacks.filter(|url| url.scheme() == "https");
    callbacks.filter_map(|url| url.domain().map(str::to_owned)).chain([config.agent_host.clone()]).collect()
}

fn domains(config: &ProxyConfig) -> Vec<(String, Vec<String>)> {
    let normal = |domains: &[String]| domains.iter().map(|domain| normal_domain(domain)).collect::<Vec<_>>();
    let mut all = vec![(String::new(), normal(&config.domains))];
    all.extend(config.tenants.iter().map(|(id, tenant)| (format!("{id}/"), normal(&tenant.domains))));
    all.retain(|(_, domains)| !domains.is_empty());
    all
}

/// The `listed` names, and those of `found` that can be ordered and that no wildcard covers.
fn select(listed: &[String], found: &[String], has_wildcards: bool) -> BTreeSet<String> {
    let found = found.iter().filter_map(|name| certificate_name(name));
    let (wildcards, hosts): (Vec<_>, Vec<_>) = found.partition(|name| name.starts_with("*."));
    let mut names: BTreeSet<String> = listed.iter().cloned().collect();
    if has_wildcards {
        names.extend(wildcards);
    }
    for host in hosts {
        if !host.split_once('.').is_some_and(|(_, parent)| names.contains(&format!("*.{parent}"))) {
            names.insert(host);
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_needs_dns_and_covers_one_label() {
        let found =
            ["", "*.example.com", "App.example.com", "a.b.example.com", "a_b.example.org"].map(str::to_owned);
        let selected = |has_wildcards| Vec::from_iter(select(&[], &found, has_wildcards));
        assert_eq!(selected(true), ["*.example.com", "a.b.example.com"]);
        assert_eq!(selected(false), ["a.b.example.com", "app.example.com"]);
    }
}
