//! What the file lets dynamic entries do. They cannot open what it closes, or take its traffic.

use std::collections::HashSet;
use std::sync::Arc;

use piko_auth::AuthConfig;
use piko_policy::PatternMap;
use piko_policy::config::qualify;
use piko_units::{Invalid, fold_name};
use piko_wire::TenantId;

use super::claims::{Address, Claim};
use super::digest::FileDigest;
use crate::config::plugin_methods::{self, EntrySource};
use crate::config::{Config, EndpointConfig, EndpointProtocol};
use crate::names::{Conflict, Name, Source, parent_domains};
use crate::replicated::reservations::ReservationTable;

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
    /// The file's domains, hosts and ports.
    pub(super) hosts: Arc<ReservationTable>,
}

impl Scope {
    pub(super) fn new(file: Arc<Config>) -> Scope {
        // A file without a source costs nothing.
        let endpoints =
            if file.dynamic.is_enabled() { file.proxy.endpoints.iter() } else { Default::default() };
        let names = endpoints.clone().map(|(name, _)| name.as_str());
        let plugins = file.plugins.iter().flat_map(|plugin| &plugin.endpoints).map(String::as_str);
        let internal = endpoints.filter(|(_, entry)| entry.internal).map(|(name, _)| name.as_str());
        let mut hosts = ReservationTable::configured(&file.proxy);
        if !file.upstream.tenants.is_empty() {
            hosts.set_has_tenants();
        }
        if !file.proxy.domains.is_empty() {
            hosts.add_patterns(file.proxy.endpoints.keys().map(String::as_str).chain(plugins.clone()));
        }
        Scope {
            digest: FileDigest::read(&file),
            guarded: patterns(names.clone().chain(plugins)),
            internal_anywhere: patterns(internal.clone().filter_map(|name| name.rsplit('/').next())),
            internal: patterns(internal),
            allowed_endpoints: patterns(file.dynamic.allowed_endpoints.iter().map(String::as_str)),
            required: patterns(file.dynamic.required.iter().map(String::as_str)),
            names: names.map(|name| fold_name(name).into_owned()).collect(),
            hosts: Arc::new(hosts),
            file: file.clone(),
        }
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
            if let Some(url) = &service.url {
                self.check_url(key("url"), url)?;
            }
            if service.endpoint.as_ref().is_some_and(|endpoint| !matches(&self.allowed_endpoints, endpoint)) {
                return Err(Invalid::new(key("endpoint"), NOT_ALLOWED));
            }
        }
        plugin_methods::check_entry(name, entry, &self.file.plugins, EntrySource::Dynamic)?;
        let is_pattern = name.contains(['*', '?']);
        for (i, route) in entry.routes.iter().enumerate() {
            let Some(written) = &route.endpoint else { continue };
            let target = qualify(written, name);
            let is_internal = matches(&self.internal, &target)
                || spans_tenants(name) && matches(&self.internal_anywhere, written);
            let is_foreign = tenant_of(&target) != tenant_of(name);
            if (is_internal || is_foreign) && !matches(&self.allowed_endpoints, &target) {
                let reason = if is_internal { "is internal" } else { "belongs to another tenant" };
                return Err(Invalid::new(
                    format!("routes[{i}].endpoint"),
                    format!("{reason}, and {NOT_ALLOWED}"),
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

    /// Refuses a host that the file gives to another tenant or endpoint. `domains` are the claims of its tenant's entry.
    pub(super) fn check_host(&self, claim: &Claim, domains: &[Claim]) -> Result<(), Invalid> {
        let Address::Host(host) = &claim.address else { return Ok(()) };
        let refuse =
            |reason: &str| Err(Invalid::new(claim.entry.config_key() + ".hosts", format!("{host} {reason}")));
        let tenant = claim.owner.tenant.as_ref();
        let is_own = |name: &&str| {
            domains.iter().any(|own| matches!(&own.address, Address::Domain(own) if **own == **name))
        };
        let own = std::iter::once(&**host).chain(parent_domains(host)).find(is_own);
        let applies = |parent: &str| own.is_none_or(|own| parent.len() >= own.len());
        let takes_from =
            |owner: String| refuse(&format!("would take requests from proxy.endpoints.{owner} in the file"));
        let by_name =
            self.hosts.named(host, own.map(|own| (own, tenant))).and_then(|name| self.entry_named(name));
        match (self.hosts.conflict(claim.name(), tenant, Source::Document), by_name) {
            (Some(Conflict::UnderWildcard(parent, above)), _) if applies(parent) => {
                takes_from(above.endpoint.to_string())
            }
            (_, Some(owner)) => takes_from(owner),
            (Some(Conflict::InDomain(parent, _)), _) if applies(parent) => refuse(&format!(
                "is under {parent}, a domain of another tenant; use one of this tenant's domains"
            )),
            // Entries have passed the checks of the file, which find the other conflicts.
            _ => Ok(()),
        }
    }

    /// The file's entry with this name, or the first that a name such as `acme/*` covers.
    fn entry_named(&self, name: String) -> Option<String> {
        match name.ends_with('*') {
            true => self.names.iter().filter(|other| tenant_of(other) == tenant_of(&name)).min().cloned(),
            false => self.names.contains(&name).then_some(name),
        }
    }

    /// Refuses a domain that overlaps with what the file gives to another tenant. It may be under `proxy.domains`.
    pub(super) fn check_domain(&self, id: &TenantId, domain: &str) -> Result<(), Invalid> {
        let refuse =
            |message: String| Err(Invalid::new(format!("proxy.tenants.{}.domains", id.as_str()), message));
        if let Some(owner) = self.hosts.named(domain, None).and_then(|name| self.entry_named(name)) {
            return refuse(format!("{domain} would take requests from proxy.endpoints.{owner} in the file"));
        }
        let (parent, other) = match self.hosts.conflict(Name::Domain(domain), Some(id), Source::Document) {
            Some(Conflict::InDomain(parent, other)) => (parent, other),
            Some(Conflict::UnderWildcard(parent, above)) => (parent, above.endpoint.tenant.as_ref()),
            Some(Conflict::Covers(host, owner)) => {
                let name = &owner.endpoint;
                return refuse(format!(
                    "contains {host}, which is a host of proxy.endpoints.{name} in the file"
                ));
            }
            _ => return Ok(()),
        };
        let other = other.map_or("", TenantId::as_str);
        refuse(format!("{domain} is under {parent}, which the file gives to tenant {other}"))
    }
}

/// The part of a name or pattern before its slash.
pub(super) fn tenant_of(name: &str) -> Option<&str> {
    name.split_once('/').map(|(tenant, _)| tenant)
}

/// Whether a pattern can match the endpoints of several tenants.
pub(super) fn spans_tenants(pattern: &str) -> bool {
    tenant_of(pattern).unwrap_or(pattern).contains(['*', '?'])
}

fn patterns<'p>(patterns: impl Iterator<Item = &'p str>) -> PatternMap<()> {
    let folded: Vec<_> = patterns.map(fold_name).collect();
    PatternMap::new(folded.iter().map(|pattern| (&**pattern, ())))
}

fn matches(patterns: &PatternMap<()>, name: &str) -> bool {
    !patterns.matching(&fold_name(name)).is_empty()
}
