//! The limits that the configuration file puts on dynamic entries. They cannot open what the file closes, or take its
//! traffic.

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

const NOT_ALLOWED: &str = "is not in the nodes' dynamic.allowed_endpoints";

/// The configuration file, indexed for the checks of dynamic entries. All names and patterns in it are folded with
/// [`fold_name`].
pub(super) struct Scope {
    pub(super) file: Arc<Config>,
    pub(super) digest: FileDigest,
    /// The patterns of the file's entries and plugins.
    guarded: PatternMap<()>,
    /// The patterns of the file's entries that are `internal`.
    internal: PatternMap<()>,
    /// The patterns of `internal` without their tenants.
    internal_anywhere: PatternMap<()>,
    allowed_endpoints: PatternMap<()>,
    required: PatternMap<()>,
    /// The names of the file's entries.
    names: HashSet<String>,
    /// The file's domains, hosts and ports.
    pub(super) hosts: Arc<ReservationTable>,
}

impl Scope {
    pub(super) fn new(file: Arc<Config>) -> Scope {
        // The entries are indexed only if there is a dynamic source, so that other files cost nothing.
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

    /// Returns whether the file has the tenant in `PART.tenants`, where `part` is `proxy` or `upstream`.
    pub(super) fn has_tenant(&self, part: &str, id: &str) -> bool {
        match part {
            "proxy" => self.file.proxy.tenants.contains_key(id),
            "upstream" => self.file.upstream.tenants.iter().any(|tenant| tenant.id == id),
            _ => false,
        }
    }

    /// Returns whether `dynamic.required` covers an endpoint.
    pub(super) fn requires(&self, name: &str) -> bool {
        matches(&self.required, name)
    }

    /// Checks that the file allows a dynamic entry. The key of an error is relative to the entry.
    ///
    /// Paths and variables need no check here, because `Fragment::read` has refused all of them.
    pub(super) fn check_endpoint(&self, name: &str, entry: &EndpointConfig) -> Result<(), Invalid> {
        self.check_forward_auth(entry)?;
        plugin_methods::check_entry(name, entry, &self.file.plugins, EntrySource::Dynamic)?;
        self.check_routes(name, entry)?;

        let is_pattern = name.contains(['*', '?']);
        let allows_tcp = matches!(entry.protocol, Some(EndpointProtocol::Tcp | EndpointProtocol::Any));
        if allows_tcp && (is_pattern || matches(&self.guarded, name)) {
            let message = "could let TCP clients bypass the file's policies and plugins; set it in the file";
            return Err(Invalid::new("protocol", message));
        }
        Ok(())
    }

    /// Checks that `forward_auth` calls only the URLs and endpoints that the file allows.
    fn check_forward_auth(&self, entry: &EndpointConfig) -> Result<(), Invalid> {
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
        Ok(())
    }

    /// Checks that no route leads to an internal endpoint or to another tenant, unless the file allows that target.
    fn check_routes(&self, name: &str, entry: &EndpointConfig) -> Result<(), Invalid> {
        for (i, route) in entry.routes.iter().enumerate() {
            let Some(written) = &route.endpoint else { continue };
            let target = qualify(written, name);
            let is_internal = matches(&self.internal, &target)
                || (spans_tenants(name) && matches(&self.internal_anywhere, written));
            let is_foreign = tenant_of(&target) != tenant_of(name);
            if (is_internal || is_foreign) && !matches(&self.allowed_endpoints, &target) {
                let reason = if is_internal { "is internal" } else { "belongs to another tenant" };
                return Err(Invalid::new(
                    format!("routes[{i}].endpoint"),
                    format!("{reason}, and {NOT_ALLOWED}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks the URL of a tenant's key set, and disables redirects, through which its server could name another URL.
    pub(super) fn confine_keys(&self, tenant_key: &str, auth: &mut AuthConfig) -> Result<(), Invalid> {
        auth.jwks.follow_redirects = false;
        match auth.jwks.endpoint.as_str() {
            "" => Ok(()),
            url => self.check_url(format!("{tenant_key}.auth.jwks.endpoint"), url),
        }
    }

    fn check_url(&self, key: String, url: &str) -> Result<(), Invalid> {
        if !self.file.dynamic.allows_url(url) {
            return Err(Invalid::new(key, "is not under the nodes' dynamic.allowed_urls"));
        }
        Ok(())
    }

    /// Refuses a host that the file gives to another tenant or endpoint. `domains` are the claims of the dynamic entry
    /// of the host's tenant.
    pub(super) fn check_host(&self, claim: &Claim, domains: &[Claim]) -> Result<(), Invalid> {
        let Address::Host(host) = &claim.address else { return Ok(()) };
        let refuse =
            |reason: &str| Err(Invalid::new(claim.entry.config_key() + ".hosts", format!("{host} {reason}")));
        let tenant = claim.owner.tenant.as_ref();

        let is_own = |name: &&str| {
            domains.iter().any(|own| matches!(&own.address, Address::Domain(own) if **own == **name))
        };
        let own = std::iter::once(&**host).chain(parent_domains(host)).find(is_own);
        // A name in the file does not apply to the host if one of the tenant's own domains is closer to it.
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
            // `entry::check_endpoint` has already checked the host against the file, which finds the other conflicts.
            _ => Ok(()),
        }
    }

    /// Returns the file's entry with this name. For a name such as `acme/*`, it returns that tenant's first entry.
    fn entry_named(&self, name: String) -> Option<String> {
        if name.ends_with('*') {
            self.names.iter().filter(|other| tenant_of(other) == tenant_of(&name)).min().cloned()
        } else {
            self.names.contains(&name).then_some(name)
        }
    }

    /// Refuses a domain that overlaps with what the file gives to another tenant. A domain under `proxy.domains` is
    /// allowed.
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
