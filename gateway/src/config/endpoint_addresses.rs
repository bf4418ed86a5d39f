//! The owners of the domains, custom domains and public ports that a configuration names. Each has only one.

use std::collections::{BTreeMap, HashMap};

use piko_units::Invalid;
use piko_wire::{EndpointKey, TenantId};

use super::hosts::{parent_domains, parse_host};
use super::proxy::ProxyConfig;
use piko_policy::config::{EndpointConfig, TlsMode};
use piko_policy::normal_domain;

/// The ports of the node itself: the key, the number, and whether it also uses UDP.
type NodePorts = [(&'static str, u16, bool); 5];

pub(crate) struct AddressClaims<'c> {
    proxy: &'c ProxyConfig,
    node_ports: NodePorts,
    agent_host: String,
    /// `None` owns `proxy.domains`.
    domains: HashMap<String, Option<&'c str>>,
    hosts: HashMap<String, &'c str>,
    ports: HashMap<(u16, bool), &'c str>,
}

impl<'c> AddressClaims<'c> {
    pub(super) fn of(proxy: &'c ProxyConfig, node_ports: NodePorts) -> Result<AddressClaims<'c>, Invalid> {
        let mut claims = AddressClaims {
            proxy,
            node_ports,
            agent_host: normal_domain(&proxy.agent_host),
            domains: proxy.domains.iter().map(|domain| (normal_domain(domain), None)).collect(),
            hosts: HashMap::new(),
            ports: HashMap::new(),
        };
        for (id, tenant) in &proxy.tenants {
            let domains = claims.check_tenant(id, &tenant.domains)?;
            claims.domains.extend(domains.into_iter().map(|domain| (domain, Some(id.as_str()))));
        }
        for (name, endpoint) in &proxy.endpoints {
            let hosts = claims.check_endpoint(name, endpoint)?;
            claims.hosts.extend(hosts.into_iter().map(|host| (host, name.as_str())));
            claims.ports.extend(endpoint.port.map(|port| ((port, endpoint.udp), name.as_str())));
        }
        Ok(claims)
    }

    /// The owner of a domain, if it is one. The inner `None` is the default tenant.
    fn domain_owner(&self, domain: &str) -> Option<Option<&'c str>> {
        self.domains.get(domain).copied()
    }

    /// Checks one more tenant, and returns its normalized domains.
    pub(crate) fn check_tenant(&self, id: &str, domains: &[String]) -> Result<Vec<String>, Invalid> {
        let mut own = BTreeMap::new();
        for domain in domains {
            let normal = normal_domain(domain);
            if let Some(other) = self.domain_owner(&normal).or(own.insert(normal, Some(id))) {
                let other = other.map_or_else(|| "proxy.domains".into(), domains_key);
                return Err(Invalid::new(domains_key(id), format!("{domain:?} is also listed in {other}")));
            }
        }
        Ok(own.into_keys().collect())
    }

    /// Checks one more entry, and returns its normalized hosts.
    pub(crate) fn check_endpoint(
        &self,
        name: &str,
        endpoint: &EndpointConfig,
    ) -> Result<Vec<String>, Invalid> {
        let invalid =
            |key: &str, message: String| Invalid::new(format!("proxy.endpoints.{name}.{key}"), message);
        let Some(first) = first_key(endpoint) else { return Ok(Vec::new()) };
        let exact = name.parse::<EndpointKey>().ok().filter(|key| !key.endpoint.is_wildcard());
        let Some(exact) = exact else {
            return Err(invalid(first, "needs the name of one endpoint, not a pattern".into()));
        };
        let mut own = BTreeMap::new();
        for (i, host) in endpoint.hosts.iter().enumerate() {
            let invalid = |message| invalid(&format!("hosts[{i}]"), message);
            let host = parse_host(host).map_err(invalid)?;
            self.check_owner(&exact, &host).map_err(invalid)?;
            if let Some(other) = self.hosts.get(&host).or(own.get(&host)) {
                return Err(invalid(format!("{host} is already a host of proxy.endpoints.{other}")));
            }
            own.insert(host, name);
        }
        if endpoint.udp && endpoint.tls.is_some() {
            return Err(invalid("tls", "does not apply to UDP; remove tls or udp".into()));
        }
        if endpoint.tls == Some(TlsMode::Terminate) && !self.proxy.has_tls() {
            let message = "terminate needs a certificate; set proxy.tls, proxy.certificates or proxy.acme";
            return Err(invalid("tls", message.into()));
        }
        match endpoint.port {
            None if endpoint.udp => return Err(invalid("udp", "needs port".into())),
            None => {}
            Some(port) => self.check_port(port, endpoint.udp).map_err(|message| invalid("port", message))?,
        }
        Ok(own.into_keys().collect())
    }

    fn check_port(&self, port: u16, udp: bool) -> Result<(), String> {
        if port == 0 {
            return Err("must be from 1 to 65535".into());
        }
        let own = self.node_ports.iter().find(|(_, number, uses_udp)| *number == port && (*uses_udp || !udp));
        // On an address of its own, the number is free.
        if let Some((key, ..)) = own.filter(|_| self.proxy.ports.bind_ip.is_empty()) {
            return Err(format!("{port} is the port of {key}; choose another"));
        }
        let other = self.ports.get(&(port, udp));
        other.map_or(Ok(()), |other| Err(format!("{port} is already the port of proxy.endpoints.{other}")))
    }

    fn check_owner(&self, endpoint: &EndpointKey, host: &str) -> Result<(), String> {
        if host == self.agent_host {
            return Err(format!("{host} is proxy.agent_host; choose another name"));
        }
        match std::iter::once(host)
            .chain(parent_domains(host))
            .find_map(|domain| self.domain_owner(domain)?)
        {
            Some(id) if endpoint.tenant.as_ref().map(TenantId::as_str) != Some(id) => {
                Err(format!("{host} belongs to {}; use an endpoint of that tenant", domains_key(id)))
            }
            _ => Ok(()),
        }
    }
}

fn domains_key(tenant: &str) -> String {
    format!("proxy.tenants.{tenant}.domains")
}

fn first_key(endpoint: &EndpointConfig) -> Option<&'static str> {
    let keys = [
        ("hosts", !endpoint.hosts.is_empty()),
        ("tls", endpoint.tls.is_some()),
        ("port", endpoint.port.is_some()),
        ("udp", endpoint.udp),
    ];
    keys.into_iter().find(|(_, is_set)| *is_set).map(|(key, _)| key)
}
