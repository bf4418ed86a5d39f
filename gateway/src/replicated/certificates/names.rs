//! The names that need a certificate. They come from the configuration and from agents, never from a client's SNI.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use piko_net::tls::ServerTls;
use piko_policy::PolicySet;
use piko_policy::share::Tenant;
use piko_wire::{EndpointKey, Protocol, RouteId};
use url::Url;

use crate::cluster::Table;
use crate::config::{
    FORWARD_LABEL, NO_ADDRESS_CERTIFICATES, ProxyConfig, TlsMode, certificate_name, normal_domain,
};
use crate::replicated::reservations::Reservations;

/// Endpoints of one tenant that get a certificate under its domains. More need a wildcard.
const MAX_ENDPOINTS: usize = 1000;

const INVALID: &str = "a certificate's name may have only letters, digits and hyphens, and 63 of them per label; \
                       rename the endpoint, or use a wildcard certificate";
const NEEDS_DNS: &str = "a wildcard needs proxy.acme.dns_command or a certificate file";
const TOO_MANY: &str =
    "too many endpoints for a certificate each; set proxy.acme.dns_command to get a wildcard";

/// Returns the policies that are in effect at the time of the call.
pub(crate) type CurrentPolicies = Arc<dyn Fn() -> Arc<PolicySet> + Send + Sync>;

/// The names that clients can use, and that no file covers.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) wanted: BTreeSet<String>,
    /// Those that cannot be ordered, with the reason.
    pub(super) skipped: BTreeMap<String, &'static str>,
}

/// The sources of names, for one configuration.
pub(super) struct Names {
    /// `acme.names`.
    listed: Vec<String>,
    /// The hosts that the node itself serves.
    own_hosts: Vec<String>,
    has_wildcards: bool,
    /// Each tenant's prefix of endpoint names, and its domains.
    domains: Vec<(String, Vec<String>)>,
    reservations: Arc<Reservations>,
    table: Arc<Table>,
    policies: CurrentPolicies,
    tls: ServerTls,
}

impl Names {
    pub(super) fn new(
        config: &ProxyConfig,
        reservations: &Arc<Reservations>,
        table: &Arc<Table>,
        policies: &CurrentPolicies,
        tls: ServerTls,
    ) -> Names {
        Names {
            listed: config.acme.names.iter().filter_map(|name| certificate_name(name)).collect(),
            own_hosts: own_hosts(config),
            has_wildcards: !config.acme.dns_command.is_empty(),
            domains: domains(config),
            reservations: reservations.clone(),
            table: table.clone(),
            policies: policies.clone(),
            tls,
        }
    }

    /// The tenant that a name is for.
    pub(super) fn tenant(&self, name: &str) -> Tenant {
        let owners = self.reservations.table();
        owners
            .host(name)
            .map_or_else(|| owners.domain(name)?.1.cloned(), |owner| owner.endpoint.tenant.clone())
    }

    pub(super) fn has_tenants(&self) -> bool {
        self.reservations.table().has_tenants()
    }

    pub(super) fn current(&self) -> Selection {
        let reservations = self.reservations.table();
        // An order publishes the name in certificate transparency logs. A closed endpoint may turn out to be internal.
        let policies = (self.policies)();
        let is_served = |endpoint: &EndpointKey| policies.policy(endpoint).is_reachable();
        let is_passthrough = |tls: &Option<TlsMode>| matches!(tls, Some(TlsMode::Passthrough));
        let mut found = self.own_hosts.clone();
        let mut crowded = Vec::new();
        found.extend(
            reservations
                .hosts()
                .filter(|(_, claim)| !is_passthrough(&claim.tls) && is_served(&claim.endpoint))
                .map(|(host, _)| host.to_owned()),
        );
        let with_port: HashSet<_> = reservations.ports().map(|(_, endpoint)| endpoint).collect();
        for (prefix, domains) in &self.domains {
            let wildcards = domains.iter().map(|domain| format!("*.{domain}"));
            if self.has_wildcards {
                found.extend(wildcards);
                continue;
            }
            let endpoints = self.table.endpoints(prefix, MAX_ENDPOINTS + 1);
            if endpoints.len() > MAX_ENDPOINTS {
                crowded.extend(wildcards.map(|wildcard| (wildcard, TOO_MANY)));
            }
            // A subdomain serves only HTTP. An order would publish the name of a private TCP or UDP endpoint.
            for key in endpoints.iter().take(MAX_ENDPOINTS).filter(|key| is_served(key)) {
                let serves = |protocol| self.table.has_upstream(&key.by(protocol).into());
                let is_http = serves(Protocol::Http);
                let own = Some(key.endpoint.as_str()).filter(|label| is_http && !label.contains('.'));
                let is_forwarded = !with_port.contains(key)
                    && (serves(Protocol::Tcp) || self.table.has_upstream(&RouteId::udp(key.clone())));
                for label in own.into_iter().chain(is_forwarded.then_some(FORWARD_LABEL)) {
                    let hosts = domains.iter().map(|domain| format!("{label}.{domain}"));
                    found.extend(hosts.filter(|host| {
                        !reservations.host(host).is_some_and(|claim| is_passthrough(&claim.tls))
                    }));
                }
            }
        }
        let mut selection = select(&self.listed, &found, self.has_wildcards);
        selection.skipped.extend(crowded);
        selection.wanted.retain(|name| !self.tls.has_file_for(name));
        selection.skipped.retain(|name, _| !self.tls.has_file_for(name));
        selection
    }
}

fn own_hosts(config: &ProxyConfig) -> Vec<String> {
    let callbacks = config.logins.values().filter_map(|login| Url::parse(login.callback.as_ref()?).ok());
    let shared = if config.public_url.contains('*') { None } else { Url::parse(&config.public_url).ok() };
    let urls = callbacks.chain(shared).filter(|url| url.scheme() == "https");
    urls.filter_map(|url| url.domain().map(str::to_owned)).chain([config.agent_host.clone()]).collect()
}

fn domains(config: &ProxyConfig) -> Vec<(String, Vec<String>)> {
    let normal = |domains: &[String]| domains.iter().map(|domain| normal_domain(domain)).collect::<Vec<_>>();
    let mut all = vec![(String::new(), normal(&config.domains))];
    all.extend(config.tenants.iter().map(|(id, tenant)| (format!("{id}/"), normal(&tenant.domains))));
    all.retain(|(_, domains)| !domains.is_empty());
    all
}

/// The `listed` names, and those of `found` that no wildcard covers.
fn select(listed: &[String], found: &[String], has_wildcards: bool) -> Selection {
    let is_wildcard = |name: &&String| name.starts_with("*.");
    let mut selection = Selection { wanted: listed.iter().cloned().collect(), skipped: BTreeMap::new() };
    for name in found.iter().filter(is_wildcard).chain(found.iter().filter(|name| !is_wildcard(name))) {
        let valid = certificate_name(name);
        let lowercase = name.to_ascii_lowercase();
        let parent = valid.as_ref().unwrap_or(&lowercase).split_once('.').map(|(_, parent)| parent);
        if name.is_empty() || parent.is_some_and(|parent| selection.wanted.contains(&format!("*.{parent}"))) {
            continue;
        }
        let (name, reason) = match valid {
            None if name.parse::<std::net::IpAddr>().is_ok() => (lowercase, NO_ADDRESS_CERTIFICATES),
            None => (lowercase, INVALID),
            Some(valid) if is_wildcard(&name) && !has_wildcards => (valid, NEEDS_DNS),
            Some(valid) => {
                selection.wanted.insert(valid);
                continue;
            }
        };
        selection.skipped.insert(name, reason);
    }
    selection
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_needs_dns_and_covers_one_label() {
        let found =
            ["", "App.example.com", "*.example.com", "a.b.example.com", "a_b.example.com"].map(str::to_owned);
        let with = select(&[], &found, true);
        let without = select(&[], &found, false);
        assert_eq!(Vec::from_iter(with.wanted), ["*.example.com", "a.b.example.com"]);
        assert!(with.skipped.is_empty());
        assert_eq!(Vec::from_iter(without.wanted), ["a.b.example.com", "app.example.com"]);
        assert_eq!(Vec::from_iter(without.skipped.keys()), ["*.example.com", "a_b.example.com"]);
    }
}
