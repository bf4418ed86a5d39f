//! The rule that decides whether a tenant may have a name. Callers only word the result.

use piko_wire::{EndpointId, TenantId, endpoint_of_host};

use super::owners::{Owner, Owners, Source};
use super::resource::{PublicPort, parent_domains};

/// What a tenant claims, for itself or for one of its endpoints.
#[derive(Clone, Copy)]
pub(crate) enum Name<'a> {
    Domain(&'a str),
    Host(&'a str, &'a EndpointId),
    Port(PublicPort, &'a EndpointId),
}

/// Why it cannot have that name.
#[derive(Clone, Copy)]
pub(crate) enum Conflict<'a> {
    AgentHost,
    TopLevelDomain,
    Taken(&'a Owner),
    /// It is, or is under, a domain of this tenant.
    InDomain(&'a str, Option<&'a TenantId>),
    /// It is under the wildcard of this domain.
    UnderWildcard(&'a str, &'a Owner),
    /// It is a wildcard or domain above this host of another tenant.
    Covers(&'a str, &'a Owner),
}

impl Conflict<'_> {
    /// Whether it is with another tenant than this one.
    pub(crate) fn is_foreign_to(self, tenant: Option<&TenantId>) -> bool {
        match self {
            Conflict::AgentHost | Conflict::TopLevelDomain => false,
            Conflict::InDomain(_, owner) => owner != tenant,
            Conflict::Taken(owner) | Conflict::UnderWildcard(_, owner) | Conflict::Covers(_, owner) => {
                owner.endpoint.tenant.as_ref() != tenant
            }
        }
    }
}

impl Owners {
    /// What keeps `tenant` from claiming a name through `source`. Sources claim in their order of precedence, so an
    /// agent's wildcard never stands in the way of an entry.
    pub(crate) fn conflict<'a>(
        &'a self,
        name: Name<'a>,
        tenant: Option<&TenantId>,
        source: Source,
    ) -> Option<Conflict<'a>> {
        let claimant = Claimant { owners: self, tenant, source };
        match name {
            Name::Domain(domain) => claimant.domain(domain),
            Name::Host(host, _) if *host == *self.agent_host => Some(Conflict::AgentHost),
            Name::Host(host, endpoint) => match self.hosts.get(host) {
                Some(owner) => claimant.taken(owner, endpoint),
                None => claimant
                    .wildcard_above(host, endpoint)
                    .or_else(|| claimant.domain_above(host, endpoint))
                    .or_else(|| claimant.hosts_below(host)),
            },
            Name::Port(port, endpoint) => claimant.taken(self.ports.get(&port)?, endpoint),
        }
    }
}

struct Claimant<'a, 't> {
    owners: &'a Owners,
    tenant: Option<&'t TenantId>,
    source: Source,
}

impl<'a> Claimant<'a, '_> {
    fn is_foreign(&self, owner: &Owner) -> bool {
        owner.endpoint.tenant.as_ref() != self.tenant
    }

    /// The agents of an endpoint share its names, and a tenant may move its own reservation to another endpoint.
    fn taken(&self, owner: &'a Owner, endpoint: &EndpointId) -> Option<Conflict<'a>> {
        let is_own = !self.is_foreign(owner) && (owner.endpoint.endpoint == *endpoint || owner.is_reserved);
        (self.source != Source::Agent || !is_own).then_some(Conflict::Taken(owner))
    }

    /// Only the file takes a host out of another tenant's wildcard, and no source out of that of an earlier one.
    fn wildcard_above(&self, host: &'a str, endpoint: &EndpointId) -> Option<Conflict<'a>> {
        if self.source == Source::File {
            return None;
        }
        let (domain, above) = self.owners.wildcard(host)?;
        let has_precedence = above.source < self.source && above.endpoint.endpoint != *endpoint;
        (self.is_foreign(above) || has_precedence).then_some(Conflict::UnderWildcard(domain, above))
    }

    fn domain_above(&self, host: &'a str, endpoint: &EndpointId) -> Option<Conflict<'a>> {
        let (domain, owner) = self.owners.domain(host)?;
        let is_allowed = match (owner, self.source) {
            (None, Source::File) => true,
            // Names under `proxy.domains` select endpoints. The domain itself does only if it is under another. The
            // exception is the endpoint that is named after the whole host, for which the token must name that host.
            (None, Source::Agent) => {
                let outer = parent_domains(host).next().and_then(|parent| self.owners.domain(parent));
                let is_namesake = endpoint.as_str() == endpoint_of_host(host);
                self.tenant.is_none() && (is_namesake || !matches!(outer, Some((_, None))))
            }
            _ => owner == self.tenant,
        };
        (!is_allowed).then_some(Conflict::InDomain(domain, owner))
    }

    /// An agent's wildcard would take over the host of another tenant's agent as soon as that is away. Configured hosts
    /// stay, and win over it.
    fn hosts_below(&self, host: &'a str) -> Option<Conflict<'a>> {
        if self.source != Source::Agent {
            return None;
        }
        let domain = host.strip_prefix("*.")?;
        let within = self.owners.domain(domain);
        if is_top_level(domain) && within.is_none() {
            return Some(Conflict::TopLevelDomain);
        }
        let (host, owner) = self.owners.below(domain).find(|(host, owner)| {
            owner.source == Source::Agent
                && self.is_foreign(owner)
                && self.owners.domain(host) == within
                && !self.owners.was_foreign(host, domain, self.tenant)
        })?;
        Some(Conflict::Covers(host, owner))
    }

    /// The file may nest domains as it likes. An entry's may be under `proxy.domains`, or under the operator's wildcard.
    fn domain(&self, domain: &'a str) -> Option<Conflict<'a>> {
        let outer = self.owners.domain(domain);
        if self.source == Source::File {
            return outer
                .filter(|(outer, _)| *outer == domain)
                .map(|(_, owner)| Conflict::InDomain(domain, owner));
        }
        if let Some((parent, above)) =
            self.owners.wildcard(domain).filter(|(_, above)| self.is_foreign(above))
        {
            let is_operators = above.endpoint.tenant.is_none()
                && (above.source == Source::File || outer == Some((parent, None)));
            if !is_operators {
                return Some(Conflict::UnderWildcard(parent, above));
            }
        }
        if let Some((outer, owner)) = outer.filter(|(_, owner)| owner.is_some() && *owner != self.tenant) {
            return Some(Conflict::InDomain(outer, owner));
        }
        let same = self.owners.hosts.get(domain).map(|owner| (domain, owner));
        let mut hosts = same.into_iter().chain(self.owners.below(domain));
        let (host, owner) =
            hosts.find(|(_, owner)| owner.source == Source::File && self.is_foreign(owner))?;
        Some(Conflict::Covers(host, owner))
    }
}

/// Includes the usual second levels of countries, such as `co.uk`. The whole Public Suffix List would go stale in a binary.
fn is_top_level(domain: &str) -> bool {
    const SECOND_LEVELS: &str = "ac co com edu gen go gob gouv gov govt gv ltd me mil ne net or org plc sch";
    domain
        .split_once('.')
        .is_none_or(|(second, top)| top.len() == 2 && SECOND_LEVELS.split(' ').any(|known| known == second))
}
