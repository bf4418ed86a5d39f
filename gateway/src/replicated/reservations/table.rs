//! The owner of each host and port, and the rules that resolve conflicts between claims.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use piko_policy::CustomDomains;
use piko_wire::{EndpointKey, TenantId};

use super::claim::{Claim, PublicPort, Record, ReservationState, Resource};
use crate::config::{ProxyConfig, TlsMode, normal_domain, parent_domains, parse_host};

/// The endpoint that a host selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostOwner {
    pub(crate) endpoint: EndpointKey,
    pub(crate) tls: Option<TlsMode>,
    /// No listener holds it at present.
    pub(crate) is_reserved: bool,
}

/// The settings that constrain agents' claims.
#[derive(Debug, Clone, Default)]
struct Settings {
    /// `proxy.domains`, which have no tenant, and the tenants' domains.
    domains: HashMap<String, Option<TenantId>>,
    agent_host: String,
    range: Option<RangeInclusive<u16>>,
    tls: HashMap<EndpointKey, TlsMode>,
    /// The file's own table, if this one has dynamic entries.
    file: Option<Arc<ReservationTable>>,
    /// The owner of what an entry and an agent contest. `None` if such an entry is refused instead.
    closed: Option<EndpointKey>,
}

/// An immutable snapshot of the claims in effect.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReservationTable {
    settings: Arc<Settings>,
    hosts: HashMap<Arc<str>, HostOwner>,
    /// The wildcards of `hosts` without their `*.`, so that a lookup need not allocate.
    wildcards: HashMap<Arc<str>, HostOwner>,
    ports: BTreeMap<PublicPort, EndpointKey>,
    /// The entries that come from agents. All others are configured.
    agents: HashMap<Resource, Claim>,
    has_tls_hosts: bool,
}

impl CustomDomains for ReservationTable {
    fn endpoint(&self, host: &str) -> Option<&EndpointKey> {
        self.host(host).map(|owner| &owner.endpoint)
    }

    fn tls_endpoint(&self, name: &str) -> Option<&EndpointKey> {
        ReservationTable::tls_endpoint(self, name).map(|(endpoint, _)| endpoint)
    }
}

impl ReservationTable {
    /// The claims of the configuration. Validation has already rejected invalid entries.
    pub(crate) fn configured(proxy: &ProxyConfig) -> ReservationTable {
        let endpoints: Vec<_> = proxy
            .endpoints
            .iter()
            .filter_map(|(name, config)| Some((name.parse::<EndpointKey>().ok()?, config)))
            .collect();
        let mut domains: HashMap<_, _> =
            proxy.domains.iter().map(|domain| (normal_domain(domain), None)).collect();
        for (id, tenant) in proxy.tenants() {
            domains.extend(tenant.domains.iter().map(|domain| (normal_domain(domain), Some(id.clone()))));
        }
        let settings = Settings {
            domains,
            agent_host: normal_domain(&proxy.agent_host),
            range: proxy.ports.range(),
            tls: endpoints.iter().filter_map(|(key, config)| Some((key.clone(), config.tls?))).collect(),
            ..Settings::default()
        };
        let mut table = ReservationTable { settings: Arc::new(settings), ..ReservationTable::default() };
        for (key, config) in &endpoints {
            for host in config.hosts.iter().filter_map(|host| parse_host(host).ok()) {
                table.assign(&Resource::Host(host.into()), key, false);
            }
            if let Some(number) = config.port {
                table.assign(&Resource::Port(PublicPort { number, udp: config.udp }), key, false);
            }
        }
        table
    }

    /// Marks what `file` lacks as dynamic. Unlike the file, an entry does not win against another tenant's agent.
    pub(crate) fn set_file(&mut self, file: Arc<ReservationTable>, closed: Option<EndpointKey>) {
        let settings = Arc::make_mut(&mut self.settings);
        (settings.file, settings.closed) = (Some(file), closed);
    }

    /// Adds a tenant's domain from a dynamic source.
    pub(crate) fn add_domain(&mut self, domain: &str, tenant: Option<TenantId>) {
        Arc::make_mut(&mut self.settings).domains.insert(domain.to_owned(), tenant);
    }

    /// Sets the TLS mode of the hosts that an endpoint from a dynamic source gets afterward.
    pub(crate) fn set_tls_mode(&mut self, endpoint: EndpointKey, mode: TlsMode) {
        Arc::make_mut(&mut self.settings).tls.insert(endpoint, mode);
    }

    /// Adds a host or port from a dynamic source.
    pub(crate) fn configure(&mut self, resource: &Resource, endpoint: &EndpointKey) {
        self.assign(resource, endpoint, false);
    }

    /// Adds agents' claims to the configured ones. The result does not depend on their order.
    pub(super) fn resolve(&self, mut claims: Vec<&Claim>) -> ReservationTable {
        claims.sort_by(|a, b| {
            (a.since, &a.endpoint, &a.resource, !a.active).cmp(&(
                b.since,
                &b.endpoint,
                &b.resource,
                !b.active,
            ))
        });
        let mut table = self.clone();
        for claim in claims {
            let improves = table.agents.get(&claim.resource).is_none_or(|held| claim.active && !held.active);
            if let Some(closed) = self.settings.closed.as_ref().filter(|_| improves && self.contests(claim)) {
                table.assign(&claim.resource, closed, false);
                table.insert(claim.clone());
            } else if improves
                && !table.is_configured(&claim.resource, &claim.endpoint)
                && table.check(&claim.resource, &claim.endpoint).is_ok()
            {
                table.insert(claim.clone());
            }
        }
        if let Some(closed) = &self.settings.closed {
            for host in table.entries_under_wildcards(None) {
                table.assign(&host, closed, false);
            }
        }
        table
    }

    /// The hosts that polled entries take from the wildcard of another tenant's agent.
    fn entries_under_wildcards(&self, requested: Option<(&str, &EndpointKey)>) -> Vec<Resource> {
        let Settings { file: Some(file), closed: Some(_), domains, .. } = &*self.settings else {
            return Vec::new();
        };
        let held =
            self.agents.values().filter_map(|claim| Some((claim.resource.wildcard()?, &claim.endpoint)));
        let wildcards: HashMap<_, _> = held.chain(requested).collect();
        if wildcards.is_empty() {
            return Vec::new();
        }
        let hosts = self.hosts.iter().map(|(host, owner)| (host.clone(), &owner.endpoint.tenant));
        let domains =
            domains.iter().filter(|(domain, _)| !file.settings.domains.contains_key(*domain)).flat_map(
                |(domain, tenant)| [(domain.as_str().into(), tenant), (format!("*.{domain}").into(), tenant)],
            );
        let taken = hosts.chain(domains).filter_map(|(host, tenant)| {
            let above = *parent_domains(&host).find_map(|domain| wildcards.get(domain))?;
            let host = Resource::Host(host);
            let is_taken = above.tenant != *tenant
                && !self.agents.contains_key(&host)
                && file.check(&host, above).is_ok();
            is_taken.then_some(host)
        });
        taken.collect()
    }

    /// Refuses a new wildcard that would close another tenant's entry.
    pub(super) fn check_new_wildcard(
        &self,
        resource: &Resource,
        endpoint: &EndpointKey,
    ) -> Result<(), String> {
        let Some(domain) = resource.wildcard().filter(|_| self.owner(resource).is_none()) else {
            return Ok(());
        };
        if self.entries_under_wildcards(Some((domain, endpoint))).len()
            > self.entries_under_wildcards(None).len()
        {
            return Err(format!("{resource} covers a host of another tenant"));
        }
        Ok(())
    }

    /// Looks up a host, which may have any case, a port and a trailing dot. An exact name wins over wildcards, and a
    /// longer wildcard over a shorter one.
    pub(crate) fn host(&self, host: &str) -> Option<&HostOwner> {
        if self.hosts.is_empty() {
            return None;
        }
        let host = host.split_once(':').map_or(host, |(name, _)| name);
        let host = host.strip_suffix('.').unwrap_or(host);
        if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return self.lookup(&host.to_ascii_lowercase());
        }
        self.lookup(host)
    }

    /// The TCP endpoint that a TLS server name selects. Its clients need no token, so a reserved name selects none: the
    /// endpoint's next listener may not have asked to be public.
    pub(crate) fn tls_endpoint(&self, name: &str) -> Option<(&EndpointKey, TlsMode)> {
        let claim = self.host(name).filter(|claim| !claim.is_reserved)?;
        Some((&claim.endpoint, claim.tls?))
    }

    fn lookup(&self, host: &str) -> Option<&HostOwner> {
        self.hosts.get(host).or_else(|| self.wildcard(host).map(|(_, claim)| claim))
    }

    /// The wildcard that covers a host. Wildcards do not reach into the node's or a tenant's domains from above.
    pub(crate) fn wildcard<'a>(&self, host: &'a str) -> Option<(&'a str, &HostOwner)> {
        let Settings { domains, agent_host, .. } = &*self.settings;
        if self.wildcards.is_empty() || host == agent_host || domains.contains_key(host) {
            return None;
        }
        let domain = parent_domains(host)
            .find(|name| self.wildcards.contains_key(*name) || domains.contains_key(*name))?;
        Some((domain, self.wildcards.get(domain)?))
    }

    /// The longest domain that is or contains the name, and its tenant.
    fn domain<'a>(&self, name: &'a str) -> Option<(&'a str, Option<&TenantId>)> {
        let mut above = std::iter::once(name).chain(parent_domains(name));
        above.find_map(|domain| Some((domain, self.settings.domains.get(domain)?.as_ref())))
    }

    /// The wildcard or domain that gives a name to another tenant, and that tenant. Neither an agent nor a dynamic entry
    /// gets such a host.
    pub(crate) fn foreign_parent<'a>(
        &self,
        name: &'a str,
        tenant: Option<&TenantId>,
    ) -> Option<(&'a str, Option<&TenantId>)> {
        let wildcard = self.wildcard(name).map(|(domain, above)| (domain, above.endpoint.tenant.as_ref()));
        wildcard.into_iter().chain(self.domain(name)).find(|(_, owner)| *owner != tenant)
    }

    /// The endpoint that a host names by its labels before a domain, or before `other` if that domain is longer.
    pub(crate) fn named(&self, host: &str, other: Option<(&str, Option<&TenantId>)>) -> Option<String> {
        let (domain, tenant) =
            [self.domain(host), other].into_iter().flatten().max_by_key(|(domain, _)| domain.len())?;
        let name = host.strip_suffix(domain)?.strip_suffix('.')?;
        Some(tenant.map_or_else(|| name.to_owned(), |id| format!("{}/{name}", id.as_str())))
    }

    /// All hosts, in lowercase ASCII. Wildcards are `*.name`.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = (&str, &HostOwner)> {
        self.hosts.iter().map(|(host, claim)| (&**host, claim))
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = (PublicPort, &EndpointKey)> {
        self.ports.iter().map(|(port, endpoint)| (*port, endpoint))
    }

    /// The endpoint that a port is open for.
    pub(crate) fn port(&self, port: PublicPort) -> Option<&EndpointKey> {
        self.ports.get(&port)
    }

    /// Whether the port is kept for a listener that has disconnected.
    pub(crate) fn is_reserved(&self, port: PublicPort) -> bool {
        self.claim(&Resource::Port(port)).is_some_and(|claim| !claim.active)
    }

    /// Whether the port is from the configuration rather than from an agent.
    pub(crate) fn is_fixed(&self, port: PublicPort) -> bool {
        self.claim(&Resource::Port(port)).is_none()
    }

    /// Whether any host has a [`TlsMode`].
    pub(crate) fn has_tls_hosts(&self) -> bool {
        self.has_tls_hosts
    }

    pub(super) fn has_tls_mode(&self, endpoint: &EndpointKey) -> bool {
        self.settings.tls.contains_key(endpoint)
    }

    /// The ports that agents may request.
    pub(super) fn range(&self) -> Option<RangeInclusive<u16>> {
        self.settings.range.clone()
    }

    pub(crate) fn owner(&self, resource: &Resource) -> Option<&EndpointKey> {
        match resource {
            Resource::Host(host) => self.hosts.get(host).map(|claim| &claim.endpoint),
            Resource::Port(port) => self.ports.get(port),
        }
    }

    /// The winning claim, if it is an agent's.
    pub(super) fn claim(&self, resource: &Resource) -> Option<&Claim> {
        self.agents.get(resource)
    }

    /// Whether the configuration gives the resource to this endpoint. That includes its name under `proxy.domains`.
    pub(super) fn is_configured(&self, resource: &Resource, endpoint: &EndpointKey) -> bool {
        match (self.owner(resource), resource) {
            (None, Resource::Host(host)) => {
                endpoint.tenant.is_none()
                    && self.name_under_domains(host) == Some(endpoint.endpoint.as_str())
                    && self.wildcard(host).is_none()
            }
            (owner, _) => owner == Some(endpoint) && !self.agents.contains_key(resource),
        }
    }

    /// The labels of a host before one of `proxy.domains`.
    pub(super) fn name_under_domains<'a>(&self, host: &'a str) -> Option<&'a str> {
        let (domain, None) = self.domain(host)? else { return None };
        let name = host.strip_suffix(domain)?.strip_suffix('.')?;
        (host != self.settings.agent_host && !name.starts_with('*')).then_some(name)
    }

    /// Whether an agent's endpoint may have the resource. The reason does not name another tenant or its endpoints.
    pub(super) fn check(&self, resource: &Resource, endpoint: &EndpointKey) -> Result<(), String> {
        let Some(owner) = self.owner(resource) else {
            return match resource {
                Resource::Host(host) => self.check_free_host(host, endpoint),
                Resource::Port(port) => self.check_range(port.number),
            };
        };
        match self.agents.get(resource) {
            _ if owner == endpoint => Ok(()),
            Some(held) if held.endpoint == *endpoint => Ok(()),
            None => Err(format!("{resource} is configured for another endpoint on the node")),
            Some(_) if owner.tenant != endpoint.tenant => {
                Err(format!("{resource} belongs to another tenant"))
            }
            Some(held) if held.active => Err(format!("{resource} is in use by endpoint {owner}")),
            // A tenant may move its own reservation to another endpoint.
            Some(_) => Ok(()),
        }
    }

    /// Whether a dynamic entry gives the claim's resource to another tenant. The table must have no agents' claims.
    fn contests(&self, Claim { resource, endpoint, .. }: &Claim) -> bool {
        let is_foreign = match (self.owner(resource), resource) {
            (Some(owner), _) => owner.tenant != endpoint.tenant,
            (None, Resource::Host(host)) => self.foreign_parent(host, endpoint.tenant.as_ref()).is_some(),
            (None, Resource::Port(_)) => false,
        };
        is_foreign && self.settings.file.as_ref().is_some_and(|file| file.check(resource, endpoint).is_ok())
    }

    /// The claims of agents that another configuration would give to other tenants, whole or in part.
    pub(crate) fn contested_by(&self, next: &ReservationTable) -> BTreeMap<Resource, EndpointKey> {
        let hosts = next.hosts().map(|(host, owner)| (host, &owner.endpoint.tenant));
        let names =
            hosts.chain(next.settings.domains.iter().map(|(domain, tenant)| (domain.as_str(), tenant)));
        let wildcards = names.filter_map(|(name, tenant)| {
            let (domain, _) = self.wildcard(name).filter(|_| !self.hosts.contains_key(name))?;
            self.claim(&Resource::Host(format!("*.{domain}").into()))
                .filter(|held| held.endpoint.tenant != *tenant)
        });
        let contested = self.agents.values().filter(|claim| next.contests(claim)).chain(wildcards);
        contested.map(|claim| (claim.resource.clone(), claim.endpoint.clone())).collect()
    }

    /// Describes the claims of agents that another configuration would end.
    pub(crate) fn displaced_by(&self, configured: &ReservationTable) -> Vec<String> {
        let displaced = self.agents.values().filter_map(|Claim { resource, endpoint, .. }| {
            Some(format!(
                "the agents of {endpoint} lose a claim: {}",
                configured.check(resource, endpoint).err()?
            ))
        });
        displaced.collect()
    }

    fn check_range(&self, number: u16) -> Result<(), String> {
        match &self.settings.range {
            Some(range) if range.contains(&number) => Ok(()),
            Some(range) => {
                Err(format!("port {number} is outside proxy.ports.range ({}-{})", range.start(), range.end()))
            }
            None => Err("the node offers no ports to agents; set proxy.ports.range".into()),
        }
    }

    fn check_free_host(&self, host: &str, endpoint: &EndpointKey) -> Result<(), String> {
        if host == self.settings.agent_host {
            return Err(format!("{host} is reserved for agents' connections"));
        }
        // One of `proxy.domains` names no endpoint itself. It is not for named tenants, which grant their own hosts.
        let own =
            Some(host).filter(|host| endpoint.tenant.is_some() || self.domain(host) != Some((*host, None)));
        let above = own.or(parent_domains(host).next()).and_then(|name| self.domain(name));
        if matches!(above, Some((_, None))) {
            return Err(format!("{host} is under proxy.domains, where names select endpoints"));
        }
        if self.foreign_parent(host, endpoint.tenant.as_ref()).is_some() {
            return Err(format!("{host} belongs to another tenant"));
        }
        let Some((domain, above)) = self.wildcard(host) else { return Ok(()) };
        let wildcard = Resource::Host(format!("*.{domain}").into());
        if above.endpoint != *endpoint && !self.agents.contains_key(&wildcard) {
            return Err(format!("{wildcard} is configured for another endpoint on the node"));
        }
        Ok(())
    }

    /// Adds a claim that has passed [`ReservationTable::check`].
    pub(super) fn insert(&mut self, claim: Claim) {
        if self.settings.closed.is_none() || self.owner(&claim.resource) != self.settings.closed.as_ref() {
            self.assign(&claim.resource, &claim.endpoint, !claim.active);
        }
        self.agents.insert(claim.resource.clone(), claim);
    }

    fn assign(&mut self, resource: &Resource, endpoint: &EndpointKey, is_reserved: bool) {
        match resource {
            Resource::Host(host) => {
                let tls = self.settings.tls.get(endpoint).copied();
                let claim = HostOwner { endpoint: endpoint.clone(), tls, is_reserved };
                self.has_tls_hosts |= claim.tls.is_some();
                if let Some(domain) = host.strip_prefix("*.") {
                    self.wildcards.insert(domain.into(), claim.clone());
                }
                self.hosts.insert(host.clone(), claim);
            }
            Resource::Port(port) => {
                self.ports.insert(*port, endpoint.clone());
            }
        }
    }

    /// The entries in order: hosts, then ports.
    pub(super) fn records(&self) -> Vec<Record> {
        let hosts = self.hosts().map(|(host, claim)| (Resource::Host(host.into()), &claim.endpoint));
        let ports = self.ports().map(|(port, endpoint)| (Resource::Port(port), endpoint));
        let entries: BTreeMap<_, _> = hosts.chain(ports).collect();
        let record = |(resource, endpoint): (Resource, &EndpointKey)| match self.agents.get(&resource) {
            Some(claim) if claim.endpoint == *endpoint => claim.record(),
            _ => Record::new(&resource, endpoint, None, ReservationState::Configured),
        };
        entries.into_iter().map(record).collect()
    }
}
