//! Resolution of a requested name to the listener that serves it.
//!
//! Exact names take precedence, then wildcards, longest first. A name from a header, a path or a plugin is
//! case-sensitive. A name from the host is not (RFC 9110, section 4.2.3).

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use piko_cluster::Names;
use piko_wire::{EndpointId, EndpointKey, TenantId};

use crate::failure::Failure;

/// Maximum number of labels in a host that can match a wildcard.
const MAX_LABELS: usize = 10;

/// The name in a request, by source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedName<'a> {
    /// An endpoint named by a header, a path or a plugin.
    Exact(EndpointId),
    /// The part of a host before a configured domain: `my-endpoint`, or `bucket.s3`.
    Subdomain(&'a str),
    /// A full host of two or more labels. The first is the endpoint name, and any number may match a wildcard.
    Host(&'a str),
}

/// The endpoint of a request and the listener that serves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedEndpoint {
    /// The requested endpoint, spelled as it is registered.
    pub endpoint: EndpointKey,
    /// The listener that serves the endpoint, if that listener is a wildcard.
    wildcard: Option<EndpointId>,
    /// Whether the name came from `Host`, so that the service sees the same one.
    by_host: bool,
}

impl ResolvedEndpoint {
    /// Finds the listener for a requested name. If there is none, returns the name that it would have.
    ///
    /// # Errors
    /// Fails if the host names no endpoint, or if the name is invalid.
    pub fn find(
        endpoints: &dyn Endpoints,
        tenant: &Option<TenantId>,
        requested: &RequestedName<'_>,
    ) -> Result<ResolvedEndpoint, Failure> {
        resolve(endpoints.names(), &|key| endpoints.liveness(key), tenant, requested)
    }

    /// Finds the listener for an endpoint that a route or a plugin names.
    pub fn named(endpoints: &dyn Endpoints, key: &EndpointKey) -> ResolvedEndpoint {
        by_name(endpoints.names(), &|key| endpoints.liveness(key), &key.tenant, &key.endpoint)
    }

    /// Whether a wildcard listener serves the endpoint.
    pub fn is_under_wildcard(&self) -> bool {
        self.wildcard.is_some()
    }

    /// Returns an endpoint that is its own listener, without looking for a wildcard.
    pub fn exact(endpoint: EndpointKey) -> ResolvedEndpoint {
        ResolvedEndpoint { endpoint, wildcard: None, by_host: false }
    }

    /// The listener that requests are routed to: the wildcard, if there is one.
    pub fn listener(&self) -> EndpointKey {
        let endpoint = self.wildcard.as_ref().unwrap_or(&self.endpoint.endpoint);
        EndpointKey { tenant: self.endpoint.tenant.clone(), endpoint: endpoint.clone() }
    }

    /// Whether `permits` allows every name that the request can reach. A service behind a wildcard dispatches on
    /// `Host`, so a token for one endpoint, named in a header, must not give access to another one named in `Host`.
    pub fn all_permitted(&self, permits: impl Fn(&EndpointKey) -> bool) -> bool {
        let reaches_any_name = self.wildcard.is_some() && !self.by_host;
        permits(&self.endpoint) && (!reaches_any_name || permits(&self.listener()))
    }

    /// Whether `host` is consistent with this endpoint. It is the equivalent of [`ResolvedEndpoint::all_permitted`] for
    /// policies and plugins, which see only one name.
    pub fn fits_host(&self, host: &str) -> bool {
        match &self.wildcard {
            Some(wildcard) if !self.by_host => !names_another(host, wildcard, &self.endpoint.endpoint),
            _ => true,
        }
    }
}

/// Whether any part of `host` names an endpoint under `wildcard` other than `own`. `own` must be lowercase to match: a
/// plugin that guards `a.s3` would not run for `A.s3`, which the service treats as the same name.
fn names_another(host: &str, wildcard: &EndpointId, own: &EndpointId) -> bool {
    let host = host.to_ascii_lowercase();
    let below = wildcard.as_str().trim_start_matches('*').to_ascii_lowercase();
    host.match_indices(&below).any(|(at, _)| {
        let (name, rest) = host.split_at(at + below.len());
        let ends = rest.is_empty() || rest.starts_with(['.', ':']);
        at > 0 && ends && name != own.as_str()
    })
}

/// Whether a name has listeners of either protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// The name has no listener.
    Absent,
    /// The name had a listener recently, so requests wait for it to reconnect.
    Recent,
    /// The name has a listener, on any node.
    Live,
}

/// The endpoints of a cluster, as admission sees them.
pub trait Endpoints: Sync {
    /// The registered names that a lookup by host would miss.
    fn names(&self) -> &Names;

    /// Whether the name has a listener.
    fn liveness(&self, listener: &EndpointKey) -> Liveness;

    /// Whether the name has a listener, or has had one as far as this node remembers.
    fn is_known(&self, listener: &EndpointKey) -> bool {
        self.liveness(listener) != Liveness::Absent
    }

    /// Sends a request to an endpoint on behalf of a client, and buffers up to `max_body` bytes of the response.
    fn send<'a>(
        &'a self,
        _endpoint: &'a EndpointKey,
        _request: Request<Bytes>,
        _max_body: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, String>> {
        Box::pin(async { Err("a simulation sends no requests".to_owned()) })
    }
}

/// The part of a host that is left to match against listeners.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HostForm {
    /// The labels before a configured domain, all of which are the name.
    Subdomain,
    /// The whole host with its domain, whose first label is the name.
    WithDomain,
}

fn resolve(
    names: &Names,
    liveness: &dyn Fn(&EndpointKey) -> Liveness,
    tenant: &Option<TenantId>,
    requested: &RequestedName<'_>,
) -> Result<ResolvedEndpoint, Failure> {
    match requested {
        RequestedName::Exact(id) => Ok(by_name(names, liveness, tenant, id)),
        RequestedName::Subdomain(name) => by_host(names, liveness, tenant, name, HostForm::Subdomain),
        RequestedName::Host(host) => by_host(names, liveness, tenant, host, HostForm::WithDomain),
    }
}

/// Finds the listener for a case-sensitive name.
fn by_name(
    names: &Names,
    liveness: &dyn Fn(&EndpointKey) -> Liveness,
    tenant: &Option<TenantId>,
    id: &EndpointId,
) -> ResolvedEndpoint {
    let exact = ResolvedEndpoint::exact(EndpointKey { tenant: tenant.clone(), endpoint: id.clone() });
    if !names.has_wildcards() || liveness(&exact.endpoint) == Liveness::Live {
        return exact;
    }
    let wildcards = id.wildcards().flat_map(|pattern| {
        let case_variants = names.case_variants(tenant, &pattern.to_ascii_lowercase());
        case_variants.into_iter().filter(move |name| name.as_str() == pattern)
    });
    let wildcards = wildcards.map(|pattern| ResolvedEndpoint { wildcard: Some(pattern), ..exact.clone() });
    first_live(liveness, std::iter::once(exact.clone()).chain(wildcards).collect()).unwrap_or(exact)
}

/// Finds the listener for a host, in any spelling.
fn by_host(
    names: &Names,
    liveness: &dyn Fn(&EndpointKey) -> Liveness,
    tenant: &Option<TenantId>,
    host: &str,
    form: HostForm,
) -> Result<ResolvedEndpoint, Failure> {
    let name = match form {
        HostForm::Subdomain => host,
        HostForm::WithDomain => host.split('.').next().unwrap_or_default(),
    };
    let lower = name.to_ascii_lowercase();
    let candidate = |endpoint| {
        let endpoint = EndpointKey { tenant: tenant.clone(), endpoint };
        ResolvedEndpoint { endpoint, wildcard: None, by_host: true }
    };
    let plain = candidate(lower.parse().map_err(|_| Failure::InvalidEndpoint)?);
    let one_label = !lower.contains('.');
    if names.is_empty() && one_label {
        return Ok(plain);
    }

    // Prefer the requested spelling, then lowercase, then the first registered spelling in sort order.
    let mut exact = names.case_variants(tenant, &lower);
    exact.push(plain.endpoint.endpoint.clone());
    exact.sort_by_key(|id| (id.as_str() != name, id.as_str() != lower, id.clone()));
    let mut candidates: Vec<_> = exact.into_iter().map(candidate).collect();
    if names.has_wildcards() {
        candidates.extend(wildcards_for(names, tenant, host, form));
    }
    if candidates.len() == 1 && one_label {
        return Ok(plain);
    }
    match first_live(liveness, candidates) {
        Some(found) => Ok(found),
        None if one_label => Ok(plain),
        // A name of several labels is valid only if it has a listener.
        None => Err(Failure::MissingEndpoint),
    }
}

/// Returns the first candidate that has a listener, or else the first that had one recently.
fn first_live(
    liveness: &dyn Fn(&EndpointKey) -> Liveness,
    candidates: Vec<ResolvedEndpoint>,
) -> Option<ResolvedEndpoint> {
    let is = |state| candidates.iter().find(|candidate| liveness(&candidate.listener()) == state);
    is(Liveness::Live).or_else(|| is(Liveness::Recent)).cloned()
}

/// The wildcards that match a host, longest first.
fn wildcards_for(
    names: &Names,
    tenant: &Option<TenantId>,
    host: &str,
    form: HostForm,
) -> Vec<ResolvedEndpoint> {
    let lower = host.to_ascii_lowercase();
    let labels: Vec<&str> = lower.split('.').collect();
    if labels.len() > MAX_LABELS || labels.iter().any(|label| label.is_empty()) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for length in (1..labels.len()).rev() {
        // Match from the end, so that everything before the domain is the name. The service would attribute
        // `a.s3.b.s3.example.com` to `b`.
        for start in (1..=labels.len() - length).rev() {
            let end = start + length;
            // The domain is already stripped, so the pattern must extend to the end.
            if form == HostForm::Subdomain && end != labels.len() {
                continue;
            }
            let patterns = names.case_variants(tenant, &format!("*.{}", labels[start..end].join(".")));
            let Ok(endpoint) = labels[..end].join(".").parse::<EndpointId>() else { continue };
            found.extend(patterns.into_iter().map(|pattern| ResolvedEndpoint {
                endpoint: EndpointKey { tenant: tenant.clone(), endpoint: endpoint.clone() },
                wildcard: Some(pattern),
                by_host: true,
            }));
        }
    }
    found
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Registers the names and returns the resolved endpoint and listener.
    fn resolve_among(registered: &[&str], requested: RequestedName<'_>) -> Result<(String, String), Failure> {
        let names = Names::default();
        let keys: Vec<EndpointKey> = registered.iter().map(|name| name.parse().unwrap()).collect();
        for key in &keys {
            names.learn(key);
        }
        let liveness = |key: &EndpointKey| if keys.contains(key) { Liveness::Live } else { Liveness::Absent };
        let found = resolve(&names, &liveness, &None, &requested)?;
        Ok((found.endpoint.to_string(), found.listener().to_string()))
    }

    fn to(endpoint: &str, listener: &str) -> Result<(String, String), Failure> {
        Ok((endpoint.into(), listener.into()))
    }

    fn exact(name: &str) -> RequestedName<'static> {
        RequestedName::Exact(name.parse().unwrap())
    }

    #[test]
    fn only_hosts_are_case_insensitive() {
        let both = ["Shop", "shop", "SHOP"];
        assert_eq!(resolve_among(&["shop"], RequestedName::Host("SHOP.Example.com")), to("shop", "shop"));
        assert_eq!(resolve_among(&["Shop"], RequestedName::Host("shop.example.com")), to("Shop", "Shop"));
        assert_eq!(resolve_among(&["Shop"], RequestedName::Subdomain("sHOP")), to("Shop", "Shop"));
        assert_eq!(
            resolve_among(&both, RequestedName::Subdomain("SHOP")),
            to("SHOP", "SHOP"),
            "the requested spelling"
        );
        assert_eq!(
            resolve_among(&both, RequestedName::Subdomain("sHoP")),
            to("shop", "shop"),
            "else in lower case"
        );
        assert_eq!(
            resolve_among(&["Shop", "SHOP"], RequestedName::Subdomain("shop")),
            to("SHOP", "SHOP"),
            "else the first"
        );
        assert_eq!(resolve_among(&["Shop"], exact("shop")), to("shop", "shop"), "a header is exact");
        assert_eq!(resolve_among(&[], RequestedName::Subdomain("Nobody")), to("nobody", "nobody"));
        assert_eq!(resolve_among(&["Shop"], RequestedName::Subdomain("a b")), Err(Failure::InvalidEndpoint));
    }

    #[test]
    fn exact_name_wins_then_longest_wildcard() {
        let all = ["*.s3", "*.eu.s3", "logs.s3", "*.S4"];
        for (host, endpoint, listener) in [
            ("photos.s3", "photos.s3", "*.s3"),
            ("Photos.S3", "photos.s3", "*.s3"),
            ("photos.eu.s3", "photos.eu.s3", "*.eu.s3"),
            ("a.b.us.s3", "a.b.us.s3", "*.s3"),
            ("logs.s3", "logs.s3", "logs.s3"),
            ("x.s4", "x.s4", "*.S4"),
            ("s3", "s3", "s3"),
        ] {
            assert_eq!(resolve_among(&all, RequestedName::Subdomain(host)), to(endpoint, listener), "{host}");
            if host != "logs.s3" && host != "s3" {
                let whole = format!("{host}.example.com");
                assert_eq!(
                    resolve_among(&all, RequestedName::Host(&whole)),
                    to(endpoint, listener),
                    "{whole}"
                );
            }
        }
        assert_eq!(resolve_among(&all, exact("photos.eu.s3")), to("photos.eu.s3", "*.eu.s3"));
        assert_eq!(resolve_among(&all, exact("x.s4")), to("x.s4", "x.s4"), "a header is exact, here too");
        assert_eq!(
            resolve_among(&all, RequestedName::Subdomain("photos.other")),
            Err(Failure::MissingEndpoint)
        );
        assert_eq!(
            resolve_among(&["*.s3", "photos"], RequestedName::Host("photos.s3.example.com")),
            to("photos", "photos")
        );
        assert_eq!(resolve_among(&["a.b"], RequestedName::Subdomain("a.b")), to("a.b", "a.b"));
        let long = format!("{}s3", "a.".repeat(60));
        assert_eq!(
            resolve_among(&all, RequestedName::Subdomain(&long)),
            Err(Failure::MissingEndpoint),
            "lookups are bounded"
        );
    }

    #[test]
    fn recently_removed_wildcard_still_resolves() {
        let names = Names::default();
        names.learn(&"*.s3".parse().unwrap());
        names.forget(&"*.s3".parse().unwrap());
        let liveness = |key: &EndpointKey| match key.endpoint.as_str() {
            "*.s3" => Liveness::Recent,
            _ => Liveness::Absent,
        };
        let found = resolve(&names, &liveness, &None, &RequestedName::Host("photos.s3.example.com")).unwrap();
        assert_eq!(found.listener().to_string(), "*.s3");
    }

    /// The service reads the bucket from `Host`, so a token for one bucket, named in a header, must not open others.
    #[test]
    fn wildcard_not_selected_by_host_needs_full_permission() {
        let names = Names::default();
        names.learn(&"*.s3".parse().unwrap());
        let liveness =
            |key: &EndpointKey| if key.endpoint.is_wildcard() { Liveness::Live } else { Liveness::Absent };
        let permitted = |requested, good: &[&str]| {
            let found = resolve(&names, &liveness, &None, &requested).unwrap();
            found.all_permitted(|key| good.contains(&key.endpoint.as_str()))
        };
        assert!(permitted(RequestedName::Host("a.s3.example.com"), &["a.s3"]));
        assert!(!permitted(RequestedName::Host("b.s3.example.com"), &["a.s3"]));
        assert!(!permitted(RequestedName::Host("a.s3.b.s3.example.com"), &["a.s3"]), "it names both");
        assert!(!permitted(exact("a.s3"), &["a.s3"]));
        assert!(permitted(exact("a.s3"), &["a.s3", "*.s3"]));
    }

    /// A plugin must not authorize the bucket named in a header while the service serves the one in `Host`.
    #[test]
    fn host_must_not_name_another_wildcard_endpoint() {
        let names = Names::default();
        names.learn(&"*.s3".parse().unwrap());
        let liveness =
            |key: &EndpointKey| if key.endpoint.is_wildcard() { Liveness::Live } else { Liveness::Absent };
        let fits =
            |requested, host: &str| resolve(&names, &liveness, &None, &requested).unwrap().fits_host(host);
        for host in ["a.s3.example.com", "A.S3:8000", "a.s3", "localhost:8000", "s3.example.com", ""] {
            assert!(fits(exact("a.s3"), host), "{host}");
        }
        for host in ["b.s3.example.com", "B.S3:8000", "x.a.s3", "a.s3.s3"] {
            assert!(!fits(exact("a.s3"), host), "{host}");
        }
        assert!(!fits(exact("A.s3"), "a.s3.example.com"), "a plugin that guards a.s3 would not see it");
        assert!(fits(RequestedName::Host("b.s3.example.com"), "b.s3.example.com"));
        assert!(fits(exact("shop"), "b.s3.example.com"), "no wildcard serves it");
    }
}
