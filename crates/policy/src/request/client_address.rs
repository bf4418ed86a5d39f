//! The address of a request's client, and whether it may admit the request.
//!
//! Every IP rule goes through [`ClientAddress`], so that no rule can trust an address more than another does.

use std::fmt;
use std::net::IpAddr;

use crate::matcher::networks::Networks;

/// The address of a request's client, together with the reasons to doubt it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientAddress {
    /// The address, or `None` if a trusted proxy reported something that is not an address.
    ip: Option<IpAddr>,
    /// The proxies that passed the address on although nobody has vouched for them, nearest first. Any of them may be
    /// the real client, or a TCP relay that passes on whatever its client wrote.
    unvouched_proxies: Box<[IpAddr]>,
    /// Whether a page of another endpoint made the browser send the request.
    is_for_foreign_page: bool,
}

/// The reason why an IP rule denies a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IpDenial {
    /// The address itself breaks the rule, or is unknown.
    Address,
    /// The address would pass, but the node does not trust it.
    Distrusted(Distrust),
}

/// The reason why the node did not accept an address or a credential that the request has.
///
/// It displays as advice for the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distrust {
    /// This proxy reported the client's address, and is trusted only for being on a private network.
    UnvouchedProxy(IpAddr),
    /// A page of another endpoint made the browser send the request.
    ForeignPage,
}

impl ClientAddress {
    /// Creates an address that the node has seen itself, or that only vouched proxies have reported.
    pub fn new(ip: Option<IpAddr>) -> ClientAddress {
        ClientAddress { ip: ip.map(|ip| ip.to_canonical()), ..ClientAddress::default() }
    }

    /// Creates an address that came through `unvouched_proxies`, which are listed nearest first.
    pub fn reported(ip: Option<IpAddr>, unvouched_proxies: Vec<IpAddr>) -> ClientAddress {
        ClientAddress { unvouched_proxies: unvouched_proxies.into_boxed_slice(), ..ClientAddress::new(ip) }
    }

    /// Returns the address for logs, limits, plugins and services. It may be forged, so it must not admit a request.
    pub fn ip(&self) -> Option<IpAddr> {
        self.ip
    }

    /// Records that a page of another endpoint caused the request. The address then passes no IP rule.
    pub fn mark_foreign_page(&mut self) {
        self.is_for_foreign_page = true;
    }

    /// Whether a page of another endpoint caused the request.
    pub fn is_for_foreign_page(&self) -> bool {
        self.is_for_foreign_page
    }

    pub(crate) fn unvouched_proxies(&self) -> &[IpAddr] {
        &self.unvouched_proxies
    }

    /// Checks that an allow list has every address that the client could really have.
    pub(crate) fn check_allow_list(&self, allowed: &Networks) -> Result<(), IpDenial> {
        if !self.ip.is_some_and(|ip| allowed.contains(ip)) {
            return Err(IpDenial::Address);
        }
        self.check_others(|proxy| allowed.contains(proxy))
    }

    /// Checks that a deny list has no address that the client could really have.
    pub(crate) fn check_deny_list(&self, denied: &Networks) -> Result<(), IpDenial> {
        if self.ip.is_none_or(|ip| denied.contains(ip)) {
            return Err(IpDenial::Address);
        }
        self.check_others(|proxy| !denied.contains(proxy))
    }

    /// Checks the other parties that the request may really be from. The address of a page's author is unknown.
    fn check_others(&self, passes: impl Fn(IpAddr) -> bool) -> Result<(), IpDenial> {
        if self.is_for_foreign_page {
            return Err(IpDenial::Distrusted(Distrust::ForeignPage));
        }
        match self.unvouched_proxies.iter().find(|proxy| !passes(**proxy)) {
            Some(proxy) => Err(IpDenial::Distrusted(Distrust::UnvouchedProxy(*proxy))),
            None => Ok(()),
        }
    }
}

impl IpDenial {
    pub(crate) fn distrust(self) -> Option<Distrust> {
        match self {
            IpDenial::Address => None,
            IpDenial::Distrusted(distrust) => Some(distrust),
        }
    }
}

impl fmt::Display for Distrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Distrust::UnvouchedProxy(proxy) => write!(
                f,
                "{proxy} reported the client's address, but is not listed as a load balancer; if it is one, and sets \
                 X-Forwarded-For or sends the PROXY protocol, write `proxy.trusted_proxies: [{proxy}, 127.0.0.1]` and \
                 add every other proxy in front of the node, but never one that only relays TCP"
            ),
            Distrust::ForeignPage => f.write_str(
                "a page of another endpoint cannot use its visitor's address, certificate or cookies here; to allow \
                 that, list the page's origin in cors.origins of the endpoint that the page names",
            ),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn networks(list: &[&str]) -> Networks {
        Networks::parse(&list.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap()
    }

    fn reported(ip: &str, proxies: &[&str]) -> ClientAddress {
        ClientAddress::reported(ip.parse().ok(), proxies.iter().map(|proxy| proxy.parse().unwrap()).collect())
    }

    fn by_proxy(proxy: &str) -> Result<(), IpDenial> {
        Err(IpDenial::Distrusted(Distrust::UnvouchedProxy(proxy.parse().unwrap())))
    }

    #[test]
    fn an_allow_list_must_have_every_unvouched_proxy() {
        let allowed = networks(&["203.0.113.0/24", "10.1.0.0/16"]);
        let check = |ip, proxies| reported(ip, proxies).check_allow_list(&allowed);
        assert_eq!(check("203.0.113.7", &[]), Ok(()));
        assert_eq!(check("203.0.113.7", &["10.1.0.1"]), Ok(()));
        assert_eq!(check("203.0.113.7", &["10.1.0.1", "10.2.0.1"]), by_proxy("10.2.0.1"));
        assert_eq!(check("198.51.100.7", &["10.1.0.1"]), Err(IpDenial::Address));
        assert_eq!(check("unknown", &[]), Err(IpDenial::Address));
    }

    #[test]
    fn a_deny_list_matches_any_unvouched_proxy() {
        let denied = networks(&["198.51.100.0/24", "10.2.0.0/16"]);
        let check = |ip, proxies| reported(ip, proxies).check_deny_list(&denied);
        assert_eq!(check("203.0.113.7", &["10.1.0.1"]), Ok(()));
        assert_eq!(check("203.0.113.7", &["10.1.0.1", "10.2.0.1"]), by_proxy("10.2.0.1"));
        assert_eq!(check("198.51.100.7", &["10.1.0.1"]), Err(IpDenial::Address));
        assert_eq!(check("unknown", &[]), Err(IpDenial::Address));
    }

    #[test]
    fn a_foreign_page_passes_neither_list() {
        let office = networks(&["203.0.113.0/24"]);
        let mut client = reported("203.0.113.7", &[]);
        client.mark_foreign_page();
        assert_eq!(client.check_allow_list(&office), Err(IpDenial::Distrusted(Distrust::ForeignPage)));
        assert_eq!(client.check_deny_list(&office), Err(IpDenial::Address));
        let guests = networks(&["10.0.0.0/8"]);
        assert_eq!(client.check_deny_list(&guests), Err(IpDenial::Distrusted(Distrust::ForeignPage)));
    }
}
