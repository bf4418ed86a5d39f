//! Requests that the page of one endpoint makes its visitor's browser send to another.
//!
//! A browser lets a page read whatever comes from the page's own host, and adds the visitor's cookies and certificate.
//! But `x-piko-endpoint` and the path of a TCP handshake lead from that host to any endpoint.

use http::header::{AUTHORIZATION, COOKIE, ORIGIN};
use http::{HeaderMap, HeaderName};
use piko_wire::EndpointKey;
use piko_wire::headers::is_basic_auth;
use pingora_http::RequestHeader;

use crate::request::client_address::ClientAddress;
use crate::resolve::destination::{Endpoints, RequestedName, ResolvedEndpoint};
use crate::resolve::{CustomDomains, RequestHead, Resolution, Selector, resolve};
use crate::set::PolicySet;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The parts of a node that determine which endpoint a host belongs to.
pub struct Sites<'a> {
    /// The node's compiled policies.
    pub set: &'a PolicySet,
    /// The hosts that are assigned to endpoints.
    pub hosts: &'a dyn CustomDomains,
    /// The cluster's endpoints and their listeners.
    pub endpoints: &'a dyn Endpoints,
    /// Whether a plugin may route the requests for an endpoint, or those that name none, to a service.
    pub is_routed: &'a dyn Fn(Option<&EndpointKey>) -> bool,
}

/// The page of another endpoint that has caused a request.
#[derive(Clone, Copy)]
pub struct ForeignPage {
    /// Whether the request may have the password with which the visitor logged in to the page. A browser adds that
    /// password to every request for the page's host.
    has_visitors_password: bool,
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

    /// Returns the foreign page if a browser requests `destination` through another endpoint's host, and the `cors` of
    /// `destination` does not list the page's origin. `is_secure` is whether the browser used TLS.
    pub fn foreign_page(
        &self,
        sites: &Sites<'_>,
        destination: &ResolvedEndpoint,
        is_secure: bool,
    ) -> Option<ForeignPage> {
        if !self.is_named_by_browser(destination) {
            return None;
        }
        let host = self.head.host?;
        let headers = self.head.headers;
        let page = sites.other_page(host, headers, destination)?;
        let origin = match headers.get(ORIGIN) {
            Some(origin) => String::from_utf8_lossy(origin.as_bytes()).into_owned(),
            // A browser leaves the header out of a GET to the page's own origin.
            None => format!("{}://{host}", if is_secure { "https" } else { "http" }),
        };
        if sites.set.policy_of(destination).lists_origin(&origin) {
            return None;
        }
        Some(page)
    }
}

impl Sites<'_> {
    /// Returns the page that `host` on its own may have served, unless that is from `destination`. An unknown name is
    /// more likely the gateway's own, which clients combine with any endpoint.
    fn other_page(
        &self,
        host: &str,
        sent: &HeaderMap,
        destination: &ResolvedEndpoint,
    ) -> Option<ForeignPage> {
        let head = RequestHead { host: Some(host), headers: &HeaderMap::new(), selector: Selector::Http };
        let by_host = resolve(&self.set.domains, self.hosts, head);
        let find = |name| ResolvedEndpoint::find(self.endpoints, &by_host.tenant, name).ok();
        // The endpoint that has served a routed page is unknown, and so is its password file.
        let routed_page =
            ForeignPage { has_visitors_password: sent.get_all(AUTHORIZATION).iter().any(is_basic_auth) };
        let Some(page) = by_host.name.as_ref().ok().and_then(find) else {
            return if (self.is_routed)(None) { Some(routed_page) } else { None };
        };
        if page.endpoint == destination.endpoint {
            return None;
        }

        let policy = self.set.policy_of(&page);
        if policy.forwards() || (self.is_routed)(Some(&page.endpoint)) {
            return Some(routed_page);
        }
        let is_known = by_host.is_custom_domain
            || self.endpoints.is_known(&page.listener())
            || policy.has_entry_for(&page.endpoint);
        let has_visitors_password = sent.get_all(AUTHORIZATION).iter().any(|value| policy.owns(value));
        is_known.then_some(ForeignPage { has_visitors_password })
    }
}

impl ForeignPage {
    /// Withholds from the page's request what the browser has added on its visitor's behalf. The policies then accept
    /// neither the address nor a certificate.
    pub fn withhold(self, head: &mut RequestHeader, client: &mut ClientAddress) {
        head.remove_header(&COOKIE);
        if self.has_visitors_password {
            head.remove_header(&AUTHORIZATION);
        }
        client.mark_foreign_page();
    }
}
