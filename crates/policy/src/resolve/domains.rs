//! The domains whose subdomains name endpoints, and the tenants that own them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderMap;
use percent_encoding::percent_decode_str;
use piko_wire::{DestinationAddr, EndpointId, TenantId, headers};

use super::destination::RequestedName;
use crate::failure::Failure;

/// The domains whose subdomains name endpoints, and the tenants that own them.
#[derive(Debug, Clone, Default)]
pub struct Domains {
    /// The owner of each lowercase domain.
    owners: Arc<HashMap<String, DomainOwner>>,
    /// Whether `proxy.domains` is set, so that hosts outside these domains do not name an endpoint.
    restricted: bool,
    /// Whether a host of the form `PORT--NAME` names a port of the endpoint `NAME` (`proxy.port_hosts`).
    pub(crate) port_hosts: bool,
}

/// Whose endpoints the hosts of a domain select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DomainOwner {
    DefaultTenant,
    Tenant(TenantId),
    /// The domain was a tenant's. Its visitors still mean that tenant, so its hosts select nobody else's endpoints.
    Former,
}

impl Domains {
    /// Indexes the domains by their owners. `domains` is `proxy.domains`, with optional leading dots, and allows all
    /// hosts if it is empty. `tenants` lists each tenant's domains.
    pub fn new<'d>(domains: &[String], tenants: impl IntoIterator<Item = (TenantId, &'d [String])>) -> Self {
        let mut owners = HashMap::new();
        for domain in domains {
            owners.insert(normal_domain(domain), DomainOwner::DefaultTenant);
        }
        for (tenant, domains) in tenants {
            for domain in domains {
                owners.insert(normal_domain(domain), DomainOwner::Tenant(tenant.clone()));
            }
        }
        Domains { owners: Arc::new(owners), restricted: !domains.is_empty(), port_hosts: false }
    }

    /// Adds the domains that tenants once had, which must be normalized. A domain that has an owner now keeps it.
    #[must_use]
    pub fn with_former<'d>(mut self, domains: impl Iterator<Item = &'d str>) -> Self {
        let owners = Arc::make_mut(&mut self.owners);
        for domain in domains {
            owners.entry(domain.to_owned()).or_insert(DomainOwner::Former);
        }
        self
    }

    /// Reads a host of the form `PORT--NAME` as a port of the endpoint `NAME`.
    #[must_use]
    pub fn with_port_hosts(self, port_hosts: bool) -> Self {
        Domains { port_hosts, ..self }
    }

    /// Whether `proxy.domains` is set.
    pub(crate) fn is_restricted(&self) -> bool {
        self.restricted
    }

    /// Whether the host is within the configured domains.
    pub(crate) fn serves(&self, authority: &str) -> bool {
        let found = without_port(authority).and_then(|host| self.under(host));
        found.is_some_and(|(_, owner)| *owner != DomainOwner::Former)
    }

    /// Returns the domains as a comma-separated list for messages. The list is empty if all hosts are allowed.
    pub(crate) fn display_list(&self) -> String {
        let current = self.owners.iter().filter(|(_, owner)| **owner != DomainOwner::Former);
        let mut all: Vec<_> = current.map(|(domain, _)| domain.as_str()).collect();
        all.sort_unstable();
        if self.restricted { all.join(", ") } else { String::new() }
    }

    /// Finds the longest domain that is or contains the host. Returns the labels before it, and its owner.
    fn under<'h>(&self, host: &'h str) -> Option<(&'h str, &DomainOwner)> {
        if self.owners.is_empty() {
            return None;
        }
        let lower = host.to_ascii_lowercase();
        let dots = lower.match_indices('.').map(|(dot, _)| dot + 1);
        let mut starts = std::iter::once(0).chain(dots);
        starts.find_map(|start| {
            let owner = self.owners.get(&lower[start..])?;
            Some((&host[..start.saturating_sub(1)], owner))
        })
    }

    /// Returns the owner of the longest domain that is or contains the host.
    pub(super) fn owner(&self, authority: &str) -> Option<&DomainOwner> {
        let host = without_port(authority)?;
        let (_, owner) = self.under(host.strip_suffix('.').unwrap_or(host))?;
        Some(owner)
    }

    /// The endpoint name in a host. Returns `None` for IP addresses, single labels and hosts outside the domains.
    fn requested<'h>(&self, host: &'h str) -> Option<RequestedName<'h>> {
        let host = without_port(host)?;
        if host.parse::<IpAddr>().is_ok() {
            return None;
        }
        match self.under(host.strip_suffix('.').unwrap_or(host)) {
            Some(("", _)) => None,
            Some((name, _)) => Some(RequestedName::Subdomain(name)),
            None if self.restricted => None,
            None => {
                let (first_label, _) = host.split_once('.')?;
                if first_label.is_empty() { None } else { Some(RequestedName::Host(host)) }
            }
        }
    }
}

/// Normalizes a domain for comparison: lowercase, without leading or trailing dots. `*.example.com` is equivalent to
/// `example.com`, since both cover all subdomains.
pub fn normal_domain(domain: &str) -> String {
    domain.strip_prefix("*.").unwrap_or(domain).trim_matches('.').to_ascii_lowercase()
}

/// Strips the port. Returns `None` for an IPv6 literal, which cannot name an endpoint.
fn without_port(authority: &str) -> Option<&str> {
    if authority.starts_with('[') {
        return None;
    }
    Some(authority.split_once(':').map_or(authority, |(host, _port)| host))
}

/// Finds the requested name. The header overrides the host; if it is repeated, the first value is used.
pub(super) fn find<'h>(
    headers: &HeaderMap,
    authority: Option<&'h str>,
    domains: &Domains,
) -> Result<RequestedName<'h>, Failure> {
    let named = headers.get(headers::ENDPOINT).filter(|value| !value.is_empty());
    match named {
        Some(value) => {
            parse_name(value.to_str().map_err(|_| Failure::InvalidEndpoint)?).map(RequestedName::Exact)
        }
        None => authority.and_then(|host| domains.requested(host)).ok_or(Failure::MissingEndpoint),
    }
}

/// Splits the port off a name from a host of the form `PORT--NAME`.
pub(super) fn split_port(
    name: RequestedName<'_>,
) -> Result<(RequestedName<'_>, Option<DestinationAddr>), Failure> {
    let (RequestedName::Subdomain(host) | RequestedName::Host(host)) = name else { return Ok((name, None)) };
    let Some((port, rest)) = DestinationAddr::split_port_host(host) else { return Ok((name, None)) };
    let name = if matches!(name, RequestedName::Host(_)) {
        RequestedName::Host(rest)
    } else {
        RequestedName::Subdomain(rest)
    };
    Ok((name, Some(port.map_err(|_| Failure::InvalidDestination)?)))
}

/// Parses what follows `TCP_PATH`: `NAME`, or `NAME/HOST:PORT`.
///
/// # Errors
/// Fails if either part is invalid.
pub fn parse_tcp_target(text: &str) -> Result<(EndpointId, Option<DestinationAddr>), Failure> {
    let text = text.trim_end_matches('/');
    let Some((name, destination)) = text.split_once('/') else { return Ok((parse_name(text)?, None)) };
    let destination = percent_decode_str(destination).decode_utf8_lossy();
    // Text without a port is more likely a mistaken `TENANT/NAME` than a destination.
    let invalid =
        if destination.contains(':') { Failure::InvalidDestination } else { Failure::InvalidEndpoint };
    Ok((parse_name(name)?, Some(destination.parse().map_err(|_| invalid)?)))
}

/// Parses a requested endpoint name. Wildcards are only valid for listeners.
///
/// # Errors
/// Fails if the name is invalid or a wildcard.
pub fn parse_name(text: &str) -> Result<EndpointId, Failure> {
    let id: EndpointId = text.parse().map_err(|_| Failure::InvalidEndpoint)?;
    if id.is_wildcard() { Err(Failure::InvalidEndpoint) } else { Ok(id) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn by_host<'h>(host: &'h str, domains: &[&str]) -> Result<RequestedName<'h>, Failure> {
        let domains = Domains::new(&domains.iter().map(|d| d.to_string()).collect::<Vec<_>>(), []);
        find(&HeaderMap::new(), Some(host), &domains)
    }

    #[test]
    fn host_needs_at_least_two_labels() {
        assert_eq!(
            by_host("my-endpoint.piko.com:9000", &[]),
            Ok(RequestedName::Host("my-endpoint.piko.com"))
        );
        assert_eq!(by_host("my-endpoint.", &[]), Ok(RequestedName::Host("my-endpoint.")));
        for none in ["localhost:8000", "127.0.0.1:9000", "127.0.0.1", "[::1]:80", ".example.com", ""] {
            assert_eq!(by_host(none, &[]), Err(Failure::MissingEndpoint), "{none}");
        }
    }

    #[test]
    fn configured_domains_restrict_hosts() {
        assert_eq!(by_host("a.example.com", &["*.example.com"]), Ok(RequestedName::Subdomain("a")));
        let domains = [".Tunnel.example.com"];
        assert_eq!(by_host("a.tunnel.EXAMPLE.com:80", &domains), Ok(RequestedName::Subdomain("a")));
        assert_eq!(by_host("A.b.tunnel.example.com", &domains), Ok(RequestedName::Subdomain("A.b")));
        for none in ["tunnel.example.com", "a.other.com", ".tunnel.example.com"] {
            assert_eq!(by_host(none, &domains), Err(Failure::MissingEndpoint), "{none}");
        }
    }

    #[test]
    fn tenant_domain_selects_tenant() {
        let acme = ["acme.example.com".to_owned()];
        let shop = [".Shop.acme.example.com".to_owned()];
        let tenants = || [("acme".parse().unwrap(), &acme[..]), ("shop".parse().unwrap(), &shop[..])];
        let domains = Domains::new(&["example.com".to_owned()], tenants());
        let find = |host: &'static str| {
            let endpoint = find(&HeaderMap::new(), Some(host), &domains);
            let tenant = match domains.owner(host) {
                Some(DomainOwner::Tenant(id)) => Some(id.as_str()),
                _ => None,
            };
            (tenant, endpoint.ok())
        };
        assert_eq!(find("a.example.com"), (None, Some(RequestedName::Subdomain("a"))));
        assert_eq!(find("a.ACME.example.com:80"), (Some("acme"), Some(RequestedName::Subdomain("a"))));
        assert_eq!(find("a.acme.example.com."), (Some("acme"), Some(RequestedName::Subdomain("a"))));
        assert_eq!(
            find("a.shop.acme.example.com"),
            (Some("shop"), Some(RequestedName::Subdomain("a"))),
            "the longest domain wins"
        );
        assert_eq!(find("acme.example.com"), (Some("acme"), None), "not the default tenant's `acme`");
        assert_eq!(find("a.b.acme.example.com"), (Some("acme"), Some(RequestedName::Subdomain("a.b"))));
        assert_eq!(find("a.notacme.example.com"), (None, Some(RequestedName::Subdomain("a.notacme"))));
        assert_eq!(find("a.other.com"), (None, None));
        let domains = Domains::new(&[], tenants());
        assert_eq!(domains.owner("a.other.com"), None);
        assert_eq!(
            domains.requested("a.other.com"),
            Some(RequestedName::Host("a.other.com")),
            "without proxy.domains any host is allowed"
        );
    }

    #[test]
    fn a_former_domain_yields_to_an_equal_or_longer_one() {
        let shop = ["shop.gone.example.com".to_owned()];
        let domains = Domains::new(&["example.com".to_owned()], [("shop".parse().unwrap(), &shop[..])])
            .with_former(["gone.example.com", "example.com", "com", "gone.test"].into_iter());
        for host in ["gone.example.com", "a.GONE.example.com.:443", "a.gone.test"] {
            assert_eq!(domains.owner(host), Some(&DomainOwner::Former), "{host}");
            assert!(!domains.serves(host), "{host}");
        }
        assert_eq!(domains.owner("notgone.example.com"), Some(&DomainOwner::DefaultTenant));
        assert_eq!(
            domains.owner("a.shop.gone.example.com"),
            Some(&DomainOwner::Tenant("shop".parse().unwrap()))
        );
        assert_eq!(domains.display_list(), "example.com, shop.gone.example.com");
    }

    #[test]
    fn header_overrides_host_and_is_validated() {
        let mut headers = HeaderMap::new();
        headers.insert(headers::ENDPOINT, "mine".parse().unwrap());
        let found = find(&headers, Some("other.example.com"), &Domains::default());
        assert_eq!(found, Ok(RequestedName::Exact("mine".parse().unwrap())));
        for invalid in ["a/b", "*.s3", "*"] {
            headers.insert(headers::ENDPOINT, invalid.parse().unwrap());
            assert_eq!(find(&headers, None, &Domains::default()), Err(Failure::InvalidEndpoint), "{invalid}");
        }
    }
}
