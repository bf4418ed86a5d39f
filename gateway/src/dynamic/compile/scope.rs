//! What the file lets dynamic entries do. They cannot open what it closes, or take its traffic.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use piko_auth::AuthConfig;
use piko_policy::PatternMap;
use piko_policy::config::qualify;
use piko_units::{Invalid, fold_name};

use super::digest::FileDigest;
use crate::config::{
    AddressClaims, Config, EndpointConfig, EndpointProtocol, normal_domain, parent_domains, parse_host,
};

pub(super) struct Scope {
    pub(super) file: Arc<Config>,
    pub(super) digest: FileDigest,
    /// The patterns of the file's entries and plugins. Like all names here, they are folded.
    guarded: PatternMap<()>,
    internal: PatternMap<()>,
    /// The patterns of `internal` without their tenants.
    internal_anywhere: PatternMap<()>,
    allowed_endpoints: PatternMap<()>,
    required: PatternMap<()>,
    names: HashSet<String>,
    /// The file's hosts, with their endpoints.
    hosts: HashMap<String, String>,
}

impl Scope {
    pub(super) fn new(file: Arc<Config>) -> Result<Scope, Invalid> {
        // A file without a source costs nothing.
        let endpoints = file.proxy.endpoints.iter().filter(|_| file.dynamic.is_enabled());
        let names = endpoints.clone().map(|(name, _)| name.as_str());
        let plugins = file.plugins.iter().flat_map(|plugin| &plugin.endpoints).map(String::as_str);
        let internal = endpoints.filter(|(_, entry)| entry.internal).map(|(name, _)| name.as_str());
        let claims = file.dynamic.is_enabled().then(|| file.address_claims()).transpose()?;
        let hosts = claims.iter().flat_map(AddressClaims::hosts);
        let hosts = hosts.map(|(host, name)| (host.to_owned(), name.to_owned())).collect();
        Ok(Scope {
            digest: FileDigest::read(&file),
            guarded: patterns(names.clone().chain(plugins)),
            internal_anywhere: patterns(internal.clone().filter_map(|name| name.rsplit('/').next())),
            internal: patterns(internal),
            allowed_endpoints: patterns(file.dynamic.allowed_endpoints.iter().map(String::as_str)),
            required: patterns(file.dynamic.required.iter().map(String::as_str)),
            names: names.map(|name| fold_name(name).into_owned()).collect(),
            hosts,
            file: file.clone(),
        })
    }

    /// `part` is `proxy` or `upstream`.
    pub(super) fn has_tenant(&self, part: &str, id: &str) -> bool {
        match part {
            "proxy" => self.file.proxy.tenants.contains_key(id),
            "upstream" => self.file.upstream.tenants.iter().any(|tenant| tenant.id == id),
            _ => false,
        }
    }

    pub(super) fn requires(&self, name: &str) -> bool {
        matches(&self.required, name)
    }

    /// The key of an error is relative to the entry.
    pub(super) fn check_endpoint(&self, name: &str, entry: &EndpointConfig) -> Result<(), Invalid> {
        const NOT_ALLOWED: &str = "is not in the nodes' dynamic.allowed_endpoints";
        for (i, method) in entry.auth_methods().enumerate() {
            let Some(service) = &method.forward_auth else { continue };
            let key = |name| format!("access.any_of[{i}].forward_auth.{name}");
            service.url.iter().try_for_each(|url| self.check_url(key("url"), url))?;
            if service.endpoint.as_ref().is_some_and(|endpoint| !matches(&self.allowed_endpoints, endpoint)) {
                return Err(Invalid::new(key("endpoint"), NOT_ALLOWED));
            }
        }
        let is_pattern = name.contains(['*', '?']);
        let spans_tenants = name.split('/').next().is_some_and(|first| first.contains(['*', '?']));
        for (i, route) in entry.routes.iter().enumerate() {
            let Some(written) = &route.endpoint else { continue };
            let target = qualify(written, name);
            let is_internal = matches(&self.internal, &target)
                || spans_tenants && matches(&self.internal_anywhere, written);
            if is_internal && !matches(&self.allowed_endpoints, &target) {
                return Err(Invalid::new(
                    format!("routes[{i}].endpoint"),
                    format!("is internal, and {NOT_ALLOWED}"),
                ));
            }
        }
        let allows_tcp = matches!(entry.protocol, Some(EndpointProtocol::Tcp | EndpointProtocol::Any));
        if allows_tcp && (is_pattern || matches(&self.guarded, name)) {
            let message = "could let TCP clients bypass the file's policies and plugins; set it in the file";
            return Err(Invalid::new("protocol", message));
        }
        Ok(())
    }

    /// Checks the URL of a tenant's key set, and keeps its server from naming another.
    pub(super) fn confine_keys(&self, tenant_key: &str, auth: &mut AuthConfig) -> Result<(), Invalid> {
        auth.jwks.follow_redirects = false;
        match auth.jwks.endpoint.as_str() {
            "" => Ok(()),
            url => self.check_url(format!("{tenant_key}.auth.jwks.endpoint"), url),
        }
    }

    fn check_url(&self, key: String, url: &str) -> Result<(), Invalid> {
        match self.file.dynamic.allows_url(url) {
            true => Ok(()),
            false => Err(Invalid::new(key, "is not under the nodes' dynamic.allowed_urls")),
        }
    }

    /// Refuses hosts that would take requests from an endpoint of the file: by its wildcard host, or by its name.
    pub(super) fn check_hosts(
        &self,
        name: &str,
        hosts: &[String],
        claims: &AddressClaims<'_>,
    ) -> Result<(), Invalid> {
        if self.names.is_empty() {
            return Ok(());
        }
        for (i, host) in hosts.iter().enumerate() {
            let Ok(host) = parse_host(host) else { continue };
            let by_wildcard = parent_domains(&host).find_map(|domain| self.hosts.get(&format!("*.{domain}")));
            let by_name = parent_domains(&host).find_map(|domain| {
                let prefix =
                    claims.domain_owner(domain)?.map(|tenant| format!("{tenant}/")).unwrap_or_default();
                let label = &host[..host.len() - domain.len() - 1];
                Some(match label {
                    "*" => self
                        .names
                        .iter()
                        .filter(|name| name.contains('/') != prefix.is_empty() && name.starts_with(&prefix))
                        .min(),
                    _ => self.names.get(&(prefix + label)),
                })
            });
            if let Some(owner) = by_wildcard.or(by_name.flatten()) {
                let message = format!("{host} would take requests from proxy.endpoints.{owner} in the file");
                return Err(Invalid::new(format!("proxy.endpoints.{name}.hosts[{i}]"), message));
            }
        }
        Ok(())
    }

    /// Refuses domains that contain a host which the file gives to another tenant.
    pub(super) fn check_domains(&self, id: &str, domains: &[String]) -> Result<(), Invalid> {
        let domains: Vec<_> = domains.iter().map(|domain| normal_domain(domain)).collect();
        let taken = self.hosts.iter().filter(|(host, name)| {
            let mut above = std::iter::once(host.as_str()).chain(parent_domains(host));
            above.any(|domain| domains.iter().any(|own| own == domain))
                && name.split_once('/').is_none_or(|(tenant, _)| tenant != id)
        });
        taken.min().map_or(Ok(()), |(host, name)| {
            let message = format!("contains {host}, which is a host of proxy.endpoints.{name} in the file");
            Err(Invalid::new(format!("proxy.tenants.{id}.domains"), message))
        })
    }
}

fn patterns<'p>(patterns: impl Iterator<Item = &'p str>) -> PatternMap<()> {
    let folded: Vec<_> = patterns.map(fold_name).collect();
    PatternMap::new(folded.iter().map(|pattern| (&**pattern, ())))
}

fn matches(patterns: &PatternMap<()>, name: &str) -> bool {
    !patterns.matching(&fold_name(name)).is_empty()
}
