//! The owner of each domain, host and port, and the lookup of a host.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::iter::once;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use piko_policy::config::TlsMode;
use piko_policy::normal_domain;
use piko_wire::{EndpointKey, TenantId};

use super::resource::{PublicPort, Resource, parent_domains};

/// Where a claim comes from, in order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    File,
    Document,
    Agent,
}

/// The endpoint that a host or port selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) endpoint: EndpointKey,
    pub(crate) source: Source,
    pub(crate) tls: Option<TlsMode>,
    /// Whether the name is only reserved for the endpoint, because no listener holds it at present.
    pub(crate) is_reserved: bool,
}

/// The tenant of each name that has just left the configuration. An entry also covers the names below its own.
pub(crate) type FormerOwners = HashMap<String, Option<TenantId>>;

/// The table of all domains, hosts and public ports that have an owner.
#[derive(Debug, Clone, Default)]
pub(crate) struct Owners {
    /// The tenant of each domain. The domains of `proxy.domains` have none.
    domains: Arc<HashMap<String, Option<TenantId>>>,
    /// The domains that tenants have lost, and that nobody has now. Only the configuration can give out their hosts.
    former_domains: Arc<HashSet<String>>,
    pub(super) agent_host: Arc<str>,
    pub(super) hosts: HashMap<Arc<str>, Owner>,
    /// The wildcards of `hosts` without their `*.`, so that a lookup need not allocate.
    wildcards: HashMap<Arc<str>, Owner>,
    /// The hosts of the file and of agents, keyed by their reversed bytes so that the hosts of one domain are adjacent.
    by_suffix: BTreeMap<Arc<[u8]>, Arc<str>>,
    pub(super) ports: BTreeMap<PublicPort, Owner>,
    pub(crate) former: Arc<FormerOwners>,
}

impl Owner {
    pub(crate) fn new(endpoint: EndpointKey, source: Source) -> Owner {
        Owner { endpoint, source, tls: None, is_reserved: false }
    }
}

impl Owners {
    /// Creates a table that has only `proxy.domains` and `proxy.agent_host`.
    pub(crate) fn new(domains: &[String], agent_host: &str) -> Owners {
        Owners {
            domains: Arc::new(domains.iter().map(|domain| (normal_domain(domain), None)).collect()),
            agent_host: normal_domain(agent_host).into(),
            ..Owners::default()
        }
    }

    pub(crate) fn add_domain(&mut self, domain: &str, tenant: Option<TenantId>) {
        Arc::make_mut(&mut self.domains).insert(normal_domain(domain), tenant);
    }

    /// Records the normalized domains that tenants have lost. All current domains must be in the table already.
    pub(crate) fn set_former_domains<'d>(&mut self, domains: impl Iterator<Item = &'d str>) {
        let unowned = domains.filter(|domain| !self.domains.contains_key(*domain));
        self.former_domains = Arc::new(unowned.map(str::to_owned).collect());
    }

    /// Gives a host or port to `owner`. The caller has checked for conflicts.
    pub(crate) fn assign(&mut self, resource: &Resource, owner: Owner) {
        match resource {
            Resource::Host(host) => {
                if let Some(domain) = host.strip_prefix("*.") {
                    self.wildcards.insert(domain.into(), owner.clone());
                }
                if owner.source != Source::Document {
                    self.by_suffix.insert(host.bytes().rev().collect(), host.clone());
                }
                self.hosts.insert(host.clone(), owner)
            }
            Resource::Port(port) => self.ports.insert(*port, owner),
        };
    }

    /// Looks up a host, which may have any case, a port and a trailing dot. An exact name wins over wildcards, and a
    /// longer wildcard over a shorter one.
    pub(crate) fn host(&self, host: &str) -> Option<&Owner> {
        if self.hosts.is_empty() {
            return None;
        }
        let host = normalize(host);
        self.hosts.get(&*host).or_else(|| self.wildcard(&host).map(|(_, owner)| owner))
    }

    /// Returns the owner of a host, the name or wildcard that selects that owner, and the same endpoint's wider
    /// wildcards. The host may have any spelling, as for [`Owners::host`].
    pub(crate) fn matches(&self, host: &str) -> Option<(&Owner, Resource, Vec<Resource>)> {
        let host = normalize(host);
        let wildcard = |domain: &str| Resource::Host(format!("*.{domain}").into());
        let (owner, best, below) = match self.hosts.get_key_value(&*host) {
            Some((name, owner)) => (owner, Resource::Host(name.clone()), &*host),
            None => self.wildcard(&host).map(|(domain, owner)| (owner, wildcard(domain), domain))?,
        };
        let is_own =
            |domain: &&str| self.wildcards.get(*domain).is_some_and(|wider| wider.endpoint == owner.endpoint);
        Some((owner, best, parent_domains(below).filter(is_own).map(wildcard).collect()))
    }

    /// Returns the domain and the owner of the wildcard that serves a host.
    pub(crate) fn wildcard<'a>(&self, host: &'a str) -> Option<(&'a str, &Owner)> {
        self.wildcard_above(host).filter(|(domain, owner)| {
            owner.source != Source::Agent || !self.was_foreign(host, domain, owner.endpoint.tenant.as_ref())
        })
    }

    /// Whether an agent's wildcard leaves the host out, because another tenant has just held it.
    pub(crate) fn is_excepted(&self, host: &str) -> bool {
        self.wildcard_above(host).is_some() && self.wildcard(host).is_none()
    }

    /// Returns whether a tenant other than `tenant` has just held the host, or a name between the host and `domain`.
    pub(super) fn was_foreign(&self, host: &str, domain: &str, tenant: Option<&TenantId>) -> bool {
        let mut below = once(host).chain(parent_domains(host)).take_while(|name| *name != domain);
        !self.former.is_empty()
            && below.any(|name| self.former.get(name).is_some_and(|own| own.as_ref() != tenant))
    }

    /// Returns the closest wildcard above a host. A wildcard does not reach into a current or former domain from above.
    fn wildcard_above<'a>(&self, host: &'a str) -> Option<(&'a str, &Owner)> {
        if self.wildcards.is_empty() || *host == *self.agent_host || self.is_or_was_domain(host) {
            return None;
        }
        let domain = parent_domains(host)
            .find(|name| self.wildcards.contains_key(*name) || self.is_or_was_domain(name))?;
        Some((domain, self.wildcards.get(domain)?))
    }

    fn is_or_was_domain(&self, name: &str) -> bool {
        self.domains.contains_key(name) || self.former_domains.contains(name)
    }

    /// Returns whether the longest domain that is or contains the name is a former one.
    pub(crate) fn is_in_former_domain(&self, name: &str) -> bool {
        let longest = once(name).chain(parent_domains(name)).find(|domain| self.is_or_was_domain(domain));
        longest.is_some_and(|domain| self.former_domains.contains(domain))
    }

    /// Returns the longest domain that is or contains the name, and that domain's tenant.
    pub(crate) fn domain<'a>(&self, name: &'a str) -> Option<(&'a str, Option<&TenantId>)> {
        once(name)
            .chain(parent_domains(name))
            .find_map(|domain| Some((domain, self.domains.get(domain)?.as_ref())))
    }

    /// Returns the hosts of the file and of agents that are below a domain.
    pub(super) fn below(&self, domain: &str) -> impl Iterator<Item = (&str, &Owner)> + use<'_> {
        let suffix: Vec<u8> = domain.bytes().rev().chain(once(b'.')).collect();
        let from = self.by_suffix.range::<[u8], _>((Included(&suffix[..]), Unbounded));
        from.take_while(move |(reversed, _)| reversed.starts_with(&suffix))
            .filter_map(|(_, host)| Some((&**host, self.hosts.get(host)?)))
    }

    /// Returns the endpoint that a host names with its labels in front of a domain. `other` is a domain, with its
    /// tenant, that may not be in the table yet. The longer of the two domains applies.
    pub(crate) fn named(&self, host: &str, other: Option<(&str, Option<&TenantId>)>) -> Option<String> {
        let (domain, tenant) =
            [self.domain(host), other].into_iter().flatten().max_by_key(|(domain, _)| domain.len())?;
        let name = host.strip_suffix(domain)?.strip_suffix('.')?;
        Some(tenant.map_or_else(|| name.to_owned(), |id| format!("{}/{name}", id.as_str())))
    }

    /// Returns the labels of a host in front of its domain, if that domain belongs to `tenant`.
    pub(crate) fn labels<'a>(&self, host: &'a str, tenant: Option<&TenantId>) -> Option<&'a str> {
        let (domain, _) =
            self.domain(host).filter(|(_, owner)| *owner == tenant && *host != *self.agent_host)?;
        host.strip_suffix(domain)?.strip_suffix('.')
    }

    /// Returns all hosts, in lowercase ASCII. A wildcard has the form `*.name`.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = (&str, &Owner)> {
        self.hosts.iter().map(|(host, owner)| (&**host, owner))
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = (PublicPort, &EndpointKey)> {
        self.ports.iter().map(|(port, owner)| (*port, &owner.endpoint))
    }

    /// The endpoint that a port is open for.
    pub(crate) fn port(&self, port: PublicPort) -> Option<&EndpointKey> {
        self.ports.get(&port).map(|owner| &owner.endpoint)
    }

    pub(crate) fn owner(&self, resource: &Resource) -> Option<&EndpointKey> {
        match resource {
            Resource::Host(host) => self.hosts.get(host).map(|owner| &owner.endpoint),
            Resource::Port(port) => self.port(*port),
        }
    }

    /// Returns the hosts and domains that `next` lacks, each with its tenant.
    pub(crate) fn removed_in(&self, next: &Owners) -> FormerOwners {
        let hosts = self.hosts().filter(|(host, _)| !next.hosts.contains_key(*host));
        let hosts = hosts.map(|(host, owner)| (normal_domain(host), owner.endpoint.tenant.clone()));
        let domains = self.domains.iter().filter(|(domain, _)| !next.domains.contains_key(*domain));
        hosts.chain(domains.map(|(domain, tenant)| (domain.clone(), tenant.clone()))).collect()
    }
}

/// Returns a host in lowercase, without its port and its trailing dot.
fn normalize(host: &str) -> Cow<'_, str> {
    let host = host.split_once(':').map_or(host, |(name, _)| name);
    let host = host.strip_suffix('.').unwrap_or(host);
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    }
}
