//! Requests that the page of one endpoint makes its visitor's browser send to another.
//!
//! A browser lets a page read whatever comes from the page's own host, and adds the visitor's cookies and certificate. But
//! `x-piko-endpoint` and the path of a TCP handshake lead from that host to any endpoint.

use http::header::{COOKIE, ORIGIN};
use http::{HeaderMap, HeaderName};
use piko_wire::EndpointKey;
use pingora_http::RequestHeader;

use super::destination::{Endpoints, RequestedName, ResolvedEndpoint};
use super::{CustomDomains, RequestHead, Resolution, Selector, resolve};
use crate::client_address::ClientAddress;
use crate::set::PolicySet;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// What is needed to tell which endpoint a host belongs to.
pub struct Sites<'a> {
    /// The policies.
    pub set: &'a PolicySet,
    /// The custom domains.
    pub hosts: &'a dyn CustomDomains,
    /// The listeners.
    pub endpoints: &'a dyn Endpoints,
    /// Whether a plugin may route the requests for an endpoint, or those that name none, to a service.
    pub is_routed: &'a dyn Fn(Option<&EndpointKey>) -> bool,
}

impl Resolution<'_> {
    /// Whether the request is from a browser, and has selected `destination` or its tenant by something other than its
    /// host.
    pub fn is_named_by_browser(&self, destination: &ResolvedEndpoint) -> bool {
        let RequestHead { headers, selector, .. } = self.head;
        let is_named = matches!(self.name, Ok(RequestedName::Exact(_)))
            && !self.is_custom_domain
            && !matches!(selector, Selector::Public(_));
        let is_named = is_named || destination.endpoint.tenant != self.tenant;
        // With the few headers of a client that is no browser, one pass costs less than two lookups.
        is_named && headers.keys().any(|name| name == ORIGIN || name == FETCH_SITE)
    }

    /// Whether a browser asks one endpoint's host for `destination`, whose `cors` does not list the page's origin.
    /// `is_secure` is whether the browser used TLS.
    pub fn is_from_foreign_page(
        &self,
        sites: &Sites<'_>,
        destination: &ResolvedEndpoint,
        is_secure: bool,
    ) -> bool {
        let RequestHead { host: Some(host), headers, .. } = self.head else { return false };
        if !self.is_named_by_browser(destination) {
            return false;
        }
        if !sites.serves_other_pages(host, destination) {
            return false;
        }
        let origin = match headers.get(ORIGIN) {
            Some(origin) => String::from_utf8_lossy(origin.as_bytes()).into_owned(),
            // A browser leaves the header out of a GET to the page's own origin.
            None => format!("{}://{host}", if is_secure { "https" } else { "http" }),
        };
        !sites.set.policy_of(destination).lists_origin(&origin)
    }
}

impl Sites<'_> {
    /// Whether `host` on its own may have served a page that is not from `destination`. An unknown name is more likely the
    /// gateway's own, which clients combine with any endpoint.
    fn serves_other_pages(&self, host: &str, destination: &ResolvedEndpoint) -> bool {
        let head = RequestHead { host: Some(host), headers: &HeaderMap::new(), selector: Selector::Http };
        let by_host = resolve(&self.set.domains, self.hosts, head);
        let find = |name| ResolvedEndpoint::find(self.endpoints, &by_host.tenant, name).ok();
        let Some(page) = by_host.name.as_ref().ok().and_then(find) else { return (self.is_routed)(None) };
        if page.endpoint == destination.endpoint {
            return false;
        }
        by_host.is_custom_domain
            || self.endpoints.is_known(&page.listener())
            || self.set.policy_of(&page).declares(&page.endpoint)
            || (self.is_routed)(Some(&page.endpoint))
    }
}

/// Withholds from a foreign page's request what the browser has added on its visitor's behalf. The policies then accept
/// neither the address nor a certificate.
pub fn withhold_from_page(head: &mut RequestHeader, client: &mut ClientAddress) {
    head.remove_header(&COOKIE);
    client.mark_foreign_page();
}
