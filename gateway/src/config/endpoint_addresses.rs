//! The owners of the domains, custom domains and public ports that a configuration names. Each has only one.

use std::collections::BTreeSet;

use piko_units::Invalid;
use piko_wire::{EndpointKey, TenantId};

use super::hosts::parse_host;
use super::proxy::ProxyConfig;
use crate::names::{Conflict, Name, Owner, Owners, PublicPort, Resource, Source};
use piko_policy::config::{EndpointConfig, TlsMode};
use piko_policy::normal_domain;

/// The ports of the node itself: the key, the number, and whether it also uses UDP.
type NodePorts = [(&'static str, u16, bool); 5];

pub(crate) struct AddressClaims<'c> {
    proxy: &'c ProxyConfig,
    node_ports: NodePorts,
    owners: Owners,
}

impl<'c> AddressClaims<'c> {
    pub(super) fn of(proxy: &'c ProxyConfig, node_ports: NodePorts) -> Result<AddressClaims<'c>, Invalid> {
        let mut claims =
            AddressClaims { proxy, node_ports, owners: Owners::new(&proxy.domains, &proxy.agent_host) };
        for (id, tenant) in proxy.tenants() {
            for domain in claims.check_tenant(&id, &tenant.domains)? {
                claims.owners.add_domain(&domain, Some(id.clone()));
            }
        }
        for (name, endpoint) in &proxy.endpoints {
            let hosts =
                claims.check_endpoint(name, endpoint)?.into_iter().map(|host| Resource::Host(host.into()));
            let port = endpoint.port.map(|number| Resource::Port(PublicPort { number, udp: endpoint.udp }));
            let Ok(key) = name.parse::<EndpointKey>() else { continue };
            for resource in hosts.chain(port) {
                claims.owners.assign(&resource, Owner::new(key.clone(), Source::File));
            }
        }
        Ok(claims)
    }

    /// Checks one more tenant, and returns its normalized domains.
    pub(crate) fn check_tenant(&self, id: &TenantId, domains: &[String]) -> Result<Vec<String>, Invalid> {
        let mut own = BTreeSet::new();
        for domain in domains {
            let normal = normal_domain(domain);
            let other = match self.owners.conflict(Name::Domain(&normal), Some(id), Source::File) {
                Some(Conflict::InDomain(_, other)) => domains_key(other),
                _ if own.insert(normal.clone()) => continue,
                _ => domains_key(Some(id)),
            };
            return Err(Invalid::new(domains_key(Some(id)), format!("{domain:?} is also listed in {other}")));
        }
        Ok(own.into_iter().collect())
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
        let mut own = BTreeSet::new();
        for (i, host) in endpoint.hosts.iter().enumerate() {
            let invalid = |message| invalid(&format!("hosts[{i}]"), message);
            let host = parse_host(host).map_err(invalid)?;
            self.check_owner(&exact, &host).map_err(invalid)?;
            if let Some(host) = own.replace(host) {
                return Err(invalid(format!("{host} is already a host of proxy.endpoints.{name}")));
            }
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
            Some(port) => {
                self.check_port(&exact, port, endpoint.udp).map_err(|message| invalid("port", message))?
            }
        }
        Ok(own.into_iter().collect())
    }

    fn check_port(&self, key: &EndpointKey, port: u16, udp: bool) -> Result<(), String> {
        if port == 0 {
            return Err("must be from 1 to 65535".into());
        }
        let own = self.node_ports.iter().find(|(_, number, uses_udp)| *number == port && (*uses_udp || !udp));
        // On an address of its own, the number is free.
        if let Some((key, ..)) = own
            && self.proxy.ports.bind_ip.is_empty()
        {
            return Err(format!("{port} is the port of {key}; choose another"));
        }
        let name = Name::Port(PublicPort { number: port, udp }, &key.endpoint);
        match self.owners.conflict(name, key.tenant.as_ref(), Source::File) {
            Some(Conflict::Taken(other)) => {
                Err(format!("{port} is already the port of proxy.endpoints.{}", other.endpoint))
            }
            _ => Ok(()),
        }
    }

    fn check_owner(&self, key: &EndpointKey, host: &str) -> Result<(), String> {
        Err(match self.owners.conflict(Name::Host(host, &key.endpoint), key.tenant.as_ref(), Source::File) {
            None => return Ok(()),
            Some(Conflict::Taken(other)) => {
                format!("{host} is already a host of proxy.endpoints.{}", other.endpoint)
            }
            Some(Conflict::InDomain(_, id)) => {
                format!("{host} belongs to {}; use an endpoint of that tenant", domains_key(id))
            }
            Some(_) => format!("{host} is proxy.agent_host; choose another name"),
        })
    }
}

fn domains_key(tenant: Option<&TenantId>) -> String {
    tenant.map_or_else(|| "proxy.domains".into(), |id| format!("proxy.tenants.{id}.domains"))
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
