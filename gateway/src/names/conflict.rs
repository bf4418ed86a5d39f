//! The rules that decide whether a tenant may have a name. Callers only turn the result into a message.

use piko_wire::{EndpointId, TenantId, endpoint_of_host};

use super::owners::{Owner, Owners, Source};
use super::resource::{PublicPort, parent_domains};

/// A name that a tenant claims, for itself or for one of its endpoints.
#[derive(Clone, Copy)]
pub(crate) enum Name<'a> {
    Domain(&'a str),
    Host(&'a str, &'a EndpointId),
    Port(PublicPort, &'a EndpointId),
}

/// The reason why a tenant cannot have a name.
#[derive(Clone, Copy)]
pub(crate) enum Conflict<'a> {
    /// The name is `proxy.agent_host`.
    AgentHost,
    /// The name is a wildcard for a whole top-level domain.
    TopLevelDomain,
    /// The name already has this owner.
    Taken(&'a Owner),
    /// The name is, or is under, this domain of this tenant.
    InDomain(&'a str, Option<&'a TenantId>),
    /// The name is, or is under, a domain that a tenant has lost.
    InFormerDomain,
    /// The name is under the wildcard of this domain.
    UnderWildcard(&'a str, &'a Owner),
    /// The name is a wildcard or a domain above this host of another tenant.
    Covers(&'a str, &'a Owner),
}

impl Conflict<'_> {
    /// Returns whether the conflict is with a tenant other than `tenant`.
    pub(crate) fn is_foreign_to(self, tenant: Option<&TenantId>) -> bool {
        match self {
            Conflict::AgentHost | Conflict::TopLevelDomain | Conflict::InFormerDomain => false,
            Conflict::InDomain(_, owner) => owner != tenant,
            Conflict::Taken(owner) | Conflict::UnderWildcard(_, owner) | Conflict::Covers(_, owner) => {
                owner.endpoint.tenant.as_ref() != tenant
            }
        }
    }
}

impl Owners {
    /// Returns what keeps `tenant` from claiming a name through `source`, if anything does. Sources claim in their
    /// order of precedence, so an agent's wildcard never stands in the way of an entry.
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
                    .or_else(|| claimant.former_domain_above(host))
                    .or_else(|| claimant.domain_above(host, endpoint))
                    .or_else(|| claimant.hosts_below(host)),
            },
            Name::Port(port, endpoint) => claimant.taken(self.ports.get(&port)?, endpoint),
        }
    }
}

/// A tenant that claims a name through one source. Each method checks for one kind of conflict.
struct Claimant<'a, 't> {
    owners: &'a Owners,
    tenant: Option<&'t TenantId>,
    source: Source,
}

impl<'a> Claimant<'a, '_> {
    fn is_foreign(&self, owner: &Owner) -> bool {
        owner.endpoint.tenant.as_ref() != self.tenant
    }

    /// Checks a claim to a name that already has an owner. The agents of an endpoint share its names, and a tenant may
    /// move its own reservation to another endpoint.
    fn taken(&self, owner: &'a Owner, endpoint: &EndpointId) -> Option<Conflict<'a>> {
        let is_own = !self.is_foreign(owner) && (owner.endpoint.endpoint == *endpoint || owner.is_reserved);
        (self.source != Source::Agent || !is_own).then_some(Conflict::Taken(owner))
    }

    /// Checks a host against the wildcard that covers it. Only the file may take a host out of another tenant's
    /// wildcard. No source may take one out of the wildcard that a source of higher precedence gave to another
    /// endpoint.
    fn wildcard_above(&self, host: &'a str, endpoint: &EndpointId) -> Option<Conflict<'a>> {
        if self.source == Source::File {
            return None;
        }
        let (domain, above) = self.owners.wildcard(host)?;
        let has_precedence = above.source < self.source && above.endpoint.endpoint != *endpoint;
        (self.is_foreign(above) || has_precedence).then_some(Conflict::UnderWildcard(domain, above))
    }

    /// Keeps agents out of a former domain, unless a configured wildcard has given the host a new owner.
    fn former_domain_above(&self, host: &'a str) -> Option<Conflict<'a>> {
        let is_refused = self.source == Source::Agent
            && self.owners.is_in_former_domain(host)
            && self.owners.wildcard(host).is_none();
        is_refused.then_some(Conflict::InFormerDomain)
    }

    /// Checks a host against the domain that contains it.
    fn domain_above(&self, host: &'a str, endpoint: &EndpointId) -> Option<Conflict<'a>> {
        let (domain, owner) = self.owners.domain(host)?;
        let is_allowed = match (owner, self.source) {
            (None, Source::File) => true,
            // Names under `proxy.domains` select endpoints, so agents cannot claim them. Such a domain itself selects
            // an endpoint only if it is under another one. As an exception, the endpoint that is named after the whole
            // host may claim it, since the agent's token must then name that host.
            (None, Source::Agent) => {
                let outer = parent_domains(host).next().and_then(|parent| self.owners.domain(parent));
                let is_namesake = endpoint.as_str() == endpoint_of_host(host);
                self.tenant.is_none() && (is_namesake || !matches!(outer, Some((_, None))))
            }
            _ => owner == self.tenant,
        };
        (!is_allowed).then_some(Conflict::InDomain(domain, owner))
    }

    /// Checks an agent's wildcard against the hosts below it. The wildcard would take over the host of another tenant's
    /// agent as soon as that agent is away. Configured hosts are no obstacle, because they stay and win over it.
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

    /// Checks a claim to a domain. The file may nest domains freely. The domain of a dynamic entry may be under
    /// `proxy.domains` or under the operator's wildcard, but not under a name of another tenant.
    fn domain(&self, domain: &'a str) -> Option<Conflict<'a>> {
        let outer = self.owners.domain(domain);
        if self.source == Source::File {
            let (outer, owner) = outer?;
            return (outer == domain).then_some(Conflict::InDomain(domain, owner));
        }

        if let Some((parent, above)) = self.owners.wildcard(domain)
            && self.is_foreign(above)
        {
            let is_operators = above.endpoint.tenant.is_none()
                && (above.source == Source::File || outer == Some((parent, None)));
            if !is_operators {
                return Some(Conflict::UnderWildcard(parent, above));
            }
        }

        if let Some((outer, owner)) = outer
            && owner.is_some()
            && owner != self.tenant
        {
            return Some(Conflict::InDomain(outer, owner));
        }

        let same = self.owners.hosts.get(domain).map(|owner| (domain, owner));
        let mut hosts = same.into_iter().chain(self.owners.below(domain));
        let (host, owner) =
            hosts.find(|(_, owner)| owner.source == Source::File && self.is_foreign(owner))?;
        Some(Conflict::Covers(host, owner))
    }
}

/// Returns whether a domain is a top-level domain, or one of the usual second levels of a country, such as `co.uk`. The
/// whole Public Suffix List is not used, because it would go stale in a binary.
fn is_top_level(domain: &str) -> bool {
    const SECOND_LEVELS: &str = "ac co com edu gen go gob gouv gov govt gv ltd me mil ne net or org plc sch";
    domain
        .split_once('.')
        .is_none_or(|(second, top)| top.len() == 2 && SECOND_LEVELS.split(' ').any(|known| known == second))
}
