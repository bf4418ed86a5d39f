//! The public addresses of a listener, which its agent displays.

use std::collections::HashMap;
use std::net::IpAddr;

use piko_wire::{DestinationAddr, EndpointKey, Protocol, TenantId};
use url::Url;

use super::proxy::{ProxyConfig, ProxyTenantConfig};
use super::public_url::{Public, PublicUrl};

/// The subdomain for `piko forward`. A certificate for the endpoint's own would publish its name (RFC 6962).
pub(crate) const FORWARD_LABEL: &str = "forward";

/// The settings that determine public addresses.
pub(crate) struct Addresses {
    /// `proxy.public_url`, or derived from `proxy.domains`.
    public: Option<PublicUrl>,
    /// The first domain of each tenant that has one.
    domains: HashMap<TenantId, String>,
    /// Supplies the scheme and port for a custom domain.
    template: Option<PublicUrl>,
    /// ACME orders a certificate for each subdomain, instead of a wildcard.
    orders_each_name: bool,
    has_certificate_files: bool,
    agent_host: String,
    port_hosts: bool,
}

impl Addresses {
    pub(crate) fn new(proxy: &ProxyConfig) -> Addresses {
        let domain =
            |(id, tenant): (TenantId, &ProxyTenantConfig)| Some((id, tenant.domains.first()?.clone()));
        Addresses {
            public: proxy.public(),
            domains: proxy.tenants().filter_map(domain).collect(),
            template: proxy.public().or_else(|| proxy.bound_url("localhost")),
            orders_each_name: proxy.acme.is_enabled() && proxy.acme.dns_command.is_empty(),
            has_certificate_files: proxy.tls.cert.is_some() || !proxy.certificates.is_empty(),
            agent_host: proxy.agent_host.clone(),
            port_hosts: proxy.port_hosts,
        }
    }

    /// The addresses for an agent that has dialed `host`, if the node has no public name of its own.
    pub(crate) fn at_host(proxy: &ProxyConfig, host: &str) -> Option<Addresses> {
        let has_name =
            !proxy.public_url.is_empty() || proxy.domains.first().is_some_and(|domain| domain != "localhost");
        let bound = proxy.bind_addr.socket();
        if has_name || proxy.has_tls() || bound.port() == 0 {
            return None;
        }
        let ip = host.parse::<IpAddr>().ok();
        let is_local = piko_net::dial::is_loopback_host(host);
        let authority = match (bound.ip(), ip) {
            (own, _) if is_local && (own.is_unspecified() || own == IpAddr::from([127, 0, 0, 1])) => {
                format!("*.localhost:{}", bound.port())
            }
            (own, _) if own.is_loopback() && !is_local => return None,
            (own, _) if !own.is_unspecified() => bound.to_string(),
            (_, Some(IpAddr::V6(ip))) => format!("[{ip}]:{}", bound.port()),
            _ => format!("{host}:{}", bound.port()),
        };
        Some(Addresses {
            public: PublicUrl::parse(&format!("http://{authority}")).ok()?,
            ..Addresses::new(proxy)
        })
    }

    /// The URLs of a listener with these custom domains. TCP endpoints are reached through `piko forward`, which can use
    /// any host of the port that has a certificate.
    pub(crate) fn urls(&self, endpoint: &EndpointKey, protocol: Protocol, hosts: &[String]) -> Public {
        let public = self.by_name(endpoint);
        if protocol == Protocol::Tcp {
            let own = if self.orders_each_name { None } else { public.url };
            return Public { proxy: public.proxy.or(own).or_else(|| self.forward_url(endpoint)), url: None };
        }
        let host = hosts.iter().find(|host| !host.starts_with('*'));
        match host.and_then(|host| self.template.as_ref()?.with_host(host)) {
            Some(url) => Public { url: Some(url), proxy: None },
            None if self.conflict(endpoint).is_some() => Public { url: None, ..public },
            None => public,
        }
    }

    /// `HOST:PORT` of a public port, if a public name of the node is known.
    pub(crate) fn port(&self, endpoint: &EndpointKey, port: u16) -> Option<String> {
        let public = self.by_name(endpoint);
        let url = Url::parse(&public.proxy.or(public.url).or_else(|| self.forward_url(endpoint))?).ok()?;
        Some(format!("{}:{port}", url.host_str()?))
    }

    /// Why [`Addresses::urls`] has none for the endpoint.
    pub(crate) fn no_url(&self, endpoint: &EndpointKey) -> &'static str {
        match (&self.public, &endpoint.tenant) {
            (_, Some(tenant)) if !self.domains.contains_key(tenant) => {
                "the tenant has no domain; set its domains in the node's proxy.tenants"
            }
            (Some(public), tenant) if public.is_wildcard() || tenant.is_some() => {
                match endpoint.endpoint.is_wildcard() {
                    true => "a wildcard endpoint has one for each name under it",
                    false => self.conflict(endpoint).unwrap_or(
                        "the name cannot be a subdomain; use up to 63 letters, digits and inner hyphens, \
                     and --host for a domain of your own",
                    ),
                }
            }
            _ => "the node has no domain for endpoints; set its proxy.public_url with a * for the name",
        }
    }

    /// Why hosts of the form `PORT--NAME` do not work.
    pub(crate) fn no_port_hosts(&self) -> Option<&'static str> {
        if self.port_hosts && self.orders_each_name && !self.has_certificate_files {
            return Some("its hosts need a wildcard certificate; set the node's proxy.acme.dns_command");
        }
        (!self.port_hosts).then_some("clients cannot name a port; set the node's proxy.port_hosts")
    }

    /// Why the endpoint's subdomain leads elsewhere.
    fn conflict(&self, endpoint: &EndpointKey) -> Option<&'static str> {
        let url = Url::parse(&self.by_name(endpoint).url?).ok()?;
        let host = url.host_str()?;
        if host.eq_ignore_ascii_case(&self.agent_host) {
            return Some("agents connect under this name (proxy.agent_host); choose another");
        }
        (self.port_hosts && DestinationAddr::split_port_host(host).is_some())
            .then_some("the name selects a port of another endpoint (proxy.port_hosts); choose another")
    }

    fn forward_url(&self, endpoint: &EndpointKey) -> Option<String> {
        self.by_name(&EndpointKey { tenant: endpoint.tenant.clone(), endpoint: FORWARD_LABEL.parse().ok()? })
            .url
    }

    fn by_name(&self, endpoint: &EndpointKey) -> Public {
        let own = endpoint.tenant.as_ref().and_then(|tenant| self.domains.get(tenant));
        self.public.as_ref().map(|public| public.of(endpoint, own.map(String::as_str))).unwrap_or_default()
    }
}
