//! The hosts and ports in effect: those of the configuration, and the agents' claims that have won.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Deref, RangeInclusive};
use std::sync::Arc;

use piko_policy::CustomDomains;
use piko_wire::{EndpointKey, TenantId, endpoint_of_host};

use super::claim::{Claim, Record, ReservationState};
use crate::config::{ProxyConfig, TlsMode, normal_domain, parse_host};
use crate::names::{
    ClaimedName, Conflict, EndpointPatterns, FormerOwners, Name, Owner, Owners, PublicPort, RemoteClaims,
    Resource, Source,
};

/// The settings that constrain agents' claims.
#[derive(Debug, Clone, Default)]
struct Settings {
    range: Option<RangeInclusive<u16>>,
    tls: HashMap<EndpointKey, TlsMode>,
    /// The file's own table, if this one has dynamic entries.
    file: Option<Arc<ReservationTable>>,
    /// The owner of what an entry and an agent contest.
    closed: Option<EndpointKey>,
    has_tenants: bool,
    /// The patterns of the file and of the dynamic document.
    patterns: Vec<Arc<EndpointPatterns>>,
}

/// An immutable snapshot of the claims in effect.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReservationTable {
    settings: Arc<Settings>,
    owners: Owners,
    /// The entries that come from agents. All others are configured.
    agents: HashMap<Resource, Claim>,
    has_tls_hosts: bool,
    pub(crate) remote: Arc<RemoteClaims>,
}

impl Deref for ReservationTable {
    type Target = Owners;

    fn deref(&self) -> &Owners {
        &self.owners
    }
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
        let mut owners = Owners::new(&proxy.domains, &proxy.agent_host);
        for (id, tenant) in proxy.tenants() {
            for domain in &tenant.domains {
                owners.add_domain(domain, Some(id.clone()));
            }
        }
        let settings = Settings {
            range: proxy.ports.range(),
            tls: endpoints.iter().filter_map(|(key, config)| Some((key.clone(), config.tls?))).collect(),
            has_tenants: !proxy.tenants.is_empty(),
            ..Settings::default()
        };
        let mut table =
            ReservationTable { settings: Arc::new(settings), owners, ..ReservationTable::default() };
        for (key, config) in &endpoints {
            for host in config.hosts.iter().filter_map(|host| parse_host(host).ok()) {
                table.assign(&Resource::Host(host.into()), Owner::new(key.clone(), Source::File));
            }
            if let Some(number) = config.port {
                table.assign(
                    &Resource::Port(PublicPort { number, udp: config.udp }),
                    Owner::new(key.clone(), Source::File),
                );
            }
        }
        table
    }

    /// Marks what `file` lacks as dynamic. Unlike the file, an entry does not win against another tenant's agent.
    pub(crate) fn set_file(&mut self, file: Arc<ReservationTable>, closed: EndpointKey) {
        let settings = Arc::make_mut(&mut self.settings);
        settings.file = Some(file);
        settings.closed = Some(closed);
    }

    /// Records that the configuration has a named tenant, which need not own anything.
    pub(crate) fn set_has_tenants(&mut self) {
        Arc::make_mut(&mut self.settings).has_tenants = true;
    }

    /// Records the endpoint patterns of a source's entries and plugins.
    pub(crate) fn add_patterns<'p>(&mut self, patterns: impl Iterator<Item = &'p str>) {
        Arc::make_mut(&mut self.settings).patterns.push(Arc::new(EndpointPatterns::new(patterns)));
    }

    /// Whether shares apply. Some tenants are named only by tokens.
    pub(crate) fn has_tenants(&self) -> bool {
        let mut owners =
            self.hosts().map(|(_, owner)| &owner.endpoint).chain(self.ports().map(|(_, owner)| owner));
        self.settings.has_tenants
            || owners.any(|owner| owner.tenant.is_some() && Some(owner) != self.settings.closed.as_ref())
    }

    /// Adds a tenant's domain from a dynamic source.
    pub(crate) fn add_domain(&mut self, domain: &str, tenant: Option<TenantId>) {
        self.owners.add_domain(domain, tenant);
    }

    /// Keeps agents and wider wildcards from the domains that tenants have lost.
    pub(crate) fn set_former_domains<'d>(&mut self, domains: impl Iterator<Item = &'d str>) {
        self.owners.set_former_domains(domains);
    }

    /// Sets the TLS mode of the hosts that an endpoint from a dynamic source gets afterward.
    pub(crate) fn set_tls_mode(&mut self, endpoint: EndpointKey, mode: TlsMode) {
        Arc::make_mut(&mut self.settings).tls.insert(endpoint, mode);
    }

    /// Adds a host or port from a dynamic source.
    pub(crate) fn configure(&mut self, resource: &Resource, endpoint: &EndpointKey) {
        self.assign(resource, Owner::new(endpoint.clone(), Source::Document));
    }

    /// Adds agents' claims to the configured ones. The result does not depend on their order.
    pub(super) fn resolve(&self, mut claims: Vec<&Claim>, mut former: FormerOwners) -> ReservationTable {
        claims.sort_by(|a, b| {
            (a.since, &a.endpoint, &a.resource, !a.active).cmp(&(
                b.since,
                &b.endpoint,
                &b.resource,
                !b.active,
            ))
        });
        let mut table = self.clone();
        let exceptions = claims.iter().filter(|claim| claim.is_exception);
        former.extend(
            exceptions
                .map(|claim| (normal_domain(&claim.resource.to_string()), claim.endpoint.tenant.clone())),
        );
        table.owners.former = Arc::new(former);
        for claim in claims {
            let improves = table.agents.get(&claim.resource).is_none_or(|held| claim.active && !held.active);
            if let Some(closed) = &self.settings.closed
                && improves
                && !claim.yields
                && self.contests(claim)
            {
                table.configure(&claim.resource, closed);
                table.insert(claim.clone());
            } else if improves
                && !table.is_configured(&claim.resource, &claim.endpoint)
                && table.check(&claim.resource, &claim.endpoint).is_ok()
            {
                table.insert(claim.clone());
            }
        }
        table
    }

    /// The TCP endpoint that a TLS server name selects. Its clients need no token, so a reserved name selects none: the
    /// endpoint's next listener may not have asked to be public.
    pub(crate) fn tls_endpoint(&self, name: &str) -> Option<(&EndpointKey, TlsMode)> {
        let claim = self.host(name).filter(|claim| !claim.is_reserved)?;
        Some((&claim.endpoint, claim.tls?))
    }

    /// The agent's claim that a host selects, and the endpoint that holds it.
    pub(crate) fn claimed_host(&self, host: &str) -> Option<(EndpointKey, ClaimedName)> {
        if self.agents.is_empty() {
            return None;
        }
        let (owner, best, mut matches) = self.matches(host)?;
        if owner.source != Source::Agent {
            return None;
        }
        if !matches.is_empty() {
            matches.insert(0, best.clone());
        }
        Some((owner.endpoint.clone(), ClaimedName { matches, ..ClaimedName::new(best, self.remote.clone()) }))
    }

    /// The agent's claim to a public port, and the endpoint that holds it.
    pub(crate) fn claimed_port(&self, port: PublicPort) -> Option<(EndpointKey, ClaimedName)> {
        let claim = self.claim(&Resource::Port(port))?;
        Some((claim.endpoint.clone(), ClaimedName::new(claim.resource.clone(), self.remote.clone())))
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

    /// The winning claim, if it is an agent's.
    pub(super) fn claim(&self, resource: &Resource) -> Option<&Claim> {
        self.agents.get(resource)
    }

    /// Whether the configuration gives the resource to this endpoint. That includes its name under its tenant's
    /// domains, except as a TLS server name, which is public only once it is claimed.
    pub(super) fn is_configured(&self, resource: &Resource, endpoint: &EndpointKey) -> bool {
        match (self.owner(resource), resource) {
            (None, Resource::Host(host)) => {
                (endpoint.tenant.is_none() || !self.has_tls_mode(endpoint))
                    && self.labels(host, endpoint.tenant.as_ref()) == Some(endpoint.endpoint.as_str())
                    && self.wildcard(host).is_none()
                    && !self.is_in_former_domain(host)
            }
            (owner, _) => owner == Some(endpoint) && !self.agents.contains_key(resource),
        }
    }

    fn agent_conflict<'a>(&'a self, resource: &'a Resource, key: &'a EndpointKey) -> Option<Conflict<'a>> {
        let name = match resource {
            Resource::Host(host) => Name::Host(host, &key.endpoint),
            Resource::Port(port) => Name::Port(*port, &key.endpoint),
        };
        self.conflict(name, key.tenant.as_ref(), Source::Agent)
    }

    /// Whether an agent's endpoint may have the resource. The reason does not name another tenant or its endpoints.
    pub(super) fn check(&self, resource: &Resource, endpoint: &EndpointKey) -> Result<(), String> {
        // It keeps a claim that an entry contests.
        if self.claim(resource).is_some_and(|held| held.endpoint == *endpoint) {
            return Ok(());
        }
        let Some(conflict) = self.agent_conflict(resource, endpoint) else {
            return match resource {
                Resource::Port(port) if self.port(*port).is_none() => self.check_range(port.number),
                Resource::Port(_) => Ok(()),
                Resource::Host(host) => self.check_guards_stay(host, endpoint),
            };
        };
        let is_foreign = conflict.is_foreign_to(endpoint.tenant.as_ref());
        Err(match conflict {
            Conflict::AgentHost => format!("{resource} is reserved for agents' connections"),
            Conflict::TopLevelDomain => {
                format!("{resource} covers a top-level domain; claim a domain below it")
            }
            Conflict::Covers(..) => format!("{resource} covers a host of another tenant"),
            Conflict::InFormerDomain => format!(
                "{resource} is within a domain that a tenant once had; ask the operator to list it in the endpoint's hosts"
            ),
            Conflict::InDomain(_, None) => {
                format!("{resource} is under proxy.domains, where names select endpoints")
            }
            Conflict::Taken(owner) if owner.source != Source::Agent => {
                format!("{resource} is configured for another endpoint on the node")
            }
            Conflict::Taken(owner) if !is_foreign => {
                format!("{resource} is in use by endpoint {}", owner.endpoint)
            }
            Conflict::UnderWildcard(domain, _) if !is_foreign => {
                format!("*.{domain} is configured for another endpoint on the node")
            }
            Conflict::Taken(_) | Conflict::InDomain(..) | Conflict::UnderWildcard(..) => {
                format!("{resource} belongs to another tenant")
            }
        })
    }

    /// Refuses a host under `proxy.domains` that would leave the entries or plugins of the endpoint that it selects.
    fn check_guards_stay(&self, host: &str, endpoint: &EndpointKey) -> Result<(), String> {
        let claimant = endpoint.endpoint.as_str();
        if endpoint.tenant.is_some() || claimant != endpoint_of_host(host) {
            return Ok(());
        }
        let Some(selected) = self.labels(host, None) else { return Ok(()) };
        if self.settings.patterns.iter().any(|patterns| patterns.singles_out(selected, claimant)) {
            return Err(format!("the node has settings for {host}, so it needs the endpoint {selected}"));
        }
        Ok(())
    }

    /// Whether a dynamic entry gives the claim's resource to another tenant. The table must have no agents' claims.
    fn contests(&self, Claim { resource, endpoint, .. }: &Claim) -> bool {
        self.agent_conflict(resource, endpoint)
            .is_some_and(|conflict| conflict.is_foreign_to(endpoint.tenant.as_ref()))
            && self.settings.file.as_ref().is_some_and(|file| file.check(resource, endpoint).is_ok())
    }

    /// The claims of agents that are served, and that another configuration would give to other tenants.
    pub(crate) fn contested_by(&self, next: &ReservationTable) -> BTreeMap<Resource, EndpointKey> {
        let served =
            self.agents.values().filter(|claim| self.owner(&claim.resource) == Some(&claim.endpoint));
        let contested = served.filter(|claim| next.contests(claim));
        contested.map(|claim| (claim.resource.clone(), claim.endpoint.clone())).collect()
    }

    /// Describes the claims of agents that another configuration would end.
    pub(crate) fn displaced_by(&self, configured: &ReservationTable) -> Vec<String> {
        let uncontested = self.agents.values().filter(|claim| !configured.contests(claim));
        let displaced = uncontested.filter_map(|Claim { resource, endpoint, .. }| {
            Some(format!(
                "the agents of {endpoint} lose a claim: {}",
                configured.check(resource, endpoint).err()?
            ))
        });
        displaced.collect()
    }

    pub(super) fn check_range(&self, number: u16) -> Result<(), String> {
        match &self.settings.range {
            Some(range) if range.contains(&number) => Ok(()),
            Some(range) => {
                Err(format!("port {number} is outside proxy.ports.range ({}-{})", range.start(), range.end()))
            }
            None => Err("the node offers no ports to agents; set proxy.ports.range".into()),
        }
    }

    /// Adds a claim that has passed [`ReservationTable::check`].
    pub(super) fn insert(&mut self, claim: Claim) {
        if self.settings.closed.is_none() || self.owner(&claim.resource) != self.settings.closed.as_ref() {
            let owner = Owner::new(claim.endpoint.clone(), Source::Agent);
            self.assign(&claim.resource, Owner { is_reserved: !claim.active, ..owner });
        }
        self.agents.insert(claim.resource.clone(), claim);
    }

    fn assign(&mut self, resource: &Resource, mut owner: Owner) {
        if let Resource::Host(_) = resource {
            owner.tls = self.settings.tls.get(&owner.endpoint).copied();
            self.has_tls_hosts |= owner.tls.is_some();
        }
        self.owners.assign(resource, owner);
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
