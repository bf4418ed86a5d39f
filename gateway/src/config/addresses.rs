//! The public addresses of a listener, which its agent displays.

use std::collections::HashMap;

use piko_wire::{EndpointKey, Protocol, TenantId};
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
}

impl Addresses {
    pub(crate) fn new(proxy: &ProxyConfig) -> Addresses {
        let domain =
            |(id, tenant): (TenantId, &ProxyTenantConfig)| Some((id, tenant.domains.first()?.clone()));
        let bound = || {
            let scheme = if proxy.has_tls() { "https" } else { "http" };
            let port = Some(proxy.bind_addr.socket().port()).filter(|port| *port != 0);
            let port = port.map(|port| format!(":{port}")).unwrap_or_default();
            PublicUrl::parse(&format!("{scheme}://localhost{port}")).ok().flatten()
        };
        Addresses {
            public: proxy.public(),
            domains: proxy.tenants().filter_map(domain).collect(),
            template: proxy.public().or_else(bound),
            orders_each_name: proxy.acme.is_enabled() && proxy.acme.dns_command.is_empty(),
        }
    }

    /// The URLs of a listener with these custom domains. TCP endpoints are reached through `piko forward`, which can use
    /// any host of the port that has a certificate.
    pub(crate) fn urls(&self, endpoint: &EndpointKey, protocol: Protocol, hosts: &[String]) -> Public {
        let public = self.by_name(endpoint);
        if protocol == Protocol::Tcp {
            let own = public.url.filter(|_| !self.orders_each_name);
            return Public { proxy: public.proxy.or(own).or_else(|| self.forward_url(endpoint)), url: None };
        }
        let host = hosts.iter().find(|host| !host.starts_with('*'));
        match host.and_then(|host| self.template.as_ref()?.with_host(host)) {
            Some(url) => Public { url: Some(url), proxy: None },
            None => public,
        }
    }

    /// `HOST:PORT` of a public port, if a public name of the node is known.
    pub(crate) fn port(&self, endpoint: &EndpointKey, port: u16) -> Option<String> {
        let public = self.by_name(endpoint);
        let url = Url::parse(&public.proxy.or(public.url).or_else(|| self.forward_url(endpoint))?).ok()?;
        Some(format!("{}:{port}", url.host_str()?))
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
