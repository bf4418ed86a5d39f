//! The guards that a change of the document removes or weakens, found by comparing the overlays before and after it.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use piko_policy::config::qualify;
use piko_policy::{PatternMap, normal_domain};
use piko_wire::TenantId;
use piko_wire::rewrite::is_within_domain;

use super::claims::{Address, CLOSED, CLOSED_TENANT};
use super::scope::{spans_tenants, tenant_of};
use super::state::Overlay;
use crate::config::weakened::{WeakenedGuard, weakened_guards};
use crate::config::{Config, EndpointConfig, TenantConfig};
use crate::dynamic::document::EntryKey;

/// The maximum number of endpoints that are listed as affected by a pattern. Each takes a line of the log.
const MAX_AFFECTED: usize = 1000;

/// One of the two overlays that are compared.
struct Side<'o> {
    overlay: &'o Overlay,
    closed: PatternMap<()>,
    tenants: Option<HashSet<TenantId>>,
    /// An index of all entries. It is built on first use, because most writes do not need it.
    entries: OnceCell<PatternMap<(&'o str, &'o EndpointConfig)>>,
}

impl Overlay {
    /// Lists what `self` admits that `before` did not. Both overlays must have the same file.
    pub(crate) fn weakened_since(&self, before: &Overlay) -> Vec<WeakenedGuard> {
        if before.is_waiting() {
            return Vec::new();
        }
        let changed: Vec<_> = self.changed_keys(before).collect();
        let old = Side::new(before);
        let new = Side::new(self);
        let is_served = |key: &&EntryKey| self.pattern_of(key).is_some_and(|pattern| new.serves(&pattern));
        let served: Vec<_> = changed.iter().copied().filter(is_served).collect();

        let mut found = weakened_guards(&old.excerpt(&served, &new), &new.excerpt(&served, &old));
        for pattern in before.closed.keys().filter(|pattern| new.serves(pattern)) {
            found.push(finding(format!("proxy.endpoints.{pattern}"), pattern, "is no longer closed".into()));
        }
        found.extend(self.newly_met_requirements(before, &served));
        found.extend(new.affected_by_patterns(&found));
        found.extend(new.moved_hosts(&old, &changed));
        for key in changed.iter().filter(|key| key.is_tenant()) {
            found.extend(self.released_domains(before, key));
        }
        found
    }

    /// Lists the new patterns among `keys` that satisfy `dynamic.required` for every endpoint that they match.
    fn newly_met_requirements(&self, before: &Overlay, keys: &[&EntryKey]) -> Vec<WeakenedGuard> {
        let mut found = Vec::new();
        for key in keys {
            let name = key.name();
            if !is_pattern(name) || before.endpoints.contains_key(*key) {
                continue;
            }
            if self.scope.requires(name) || (spans_tenants(name) && !self.file().dynamic.required.is_empty())
            {
                found.push(finding("dynamic.required".into(), name, format!("is now met for all of {name}")));
            }
        }
        found
    }

    /// Lists the guarded domains that a tenant has lost, and whose hosts now select endpoints that need no token.
    fn released_domains(&self, before: &Overlay, key: &EntryKey) -> Vec<WeakenedGuard> {
        let proxy = &self.config.proxy;
        let Some(tenant) = before.config.proxy.tenants.get(key.name()) else { return Vec::new() };
        if !tenant.auth.is_enabled() || proxy.auth.is_enabled() {
            return Vec::new();
        }

        let has_no_tenant = |domain: &&String| {
            self.hosts.domain(&normal_domain(domain)).is_none_or(|(_, tenant)| tenant.is_none())
        };
        let is_served = |domain: &&String| {
            let domain = normal_domain(domain);
            let mut own_domains = proxy.domains.iter().map(|own| normal_domain(own));
            // A store records the domain, which closes it unless `proxy.domains` has that very domain.
            if self.file().dynamic.store {
                return own_domains.any(|own| own == domain);
            }
            proxy.domains.is_empty() || own_domains.any(|own| is_within_domain(&domain, &own))
        };
        let released = tenant.domains.iter().filter(has_no_tenant).filter(is_served);
        let verb = if proxy.tenants.contains_key(key.name()) { "loses a domain" } else { "is removed" };
        let change = |domain| {
            format!("{verb}, so hosts at or under {domain} now select the default tenant's endpoints")
        };
        released.map(|domain| finding(key.config_key(), "*", change(domain))).collect()
    }
}

impl<'o> Side<'o> {
    fn new(overlay: &'o Overlay) -> Side<'o> {
        let closed = PatternMap::new(overlay.closed.keys().map(|pattern| (pattern.as_str(), ())));
        Side { overlay, closed, tenants: overlay.known_tenants(), entries: OnceCell::new() }
    }

    fn matching(&self, name: &str) -> Vec<&(&'o str, &'o EndpointConfig)> {
        self.entries
            .get_or_init(|| PatternMap::new(self.overlay.entries().map(|entry| (entry.0, entry))))
            .matching(name)
    }

    fn is_closed(&self, name: &str) -> bool {
        let tenant = tenant_of(name).and_then(|id| id.parse::<TenantId>().ok());
        tenant == CLOSED.tenant
            || !self.closed.matching(name).is_empty()
            || self.tenants.as_ref().zip(tenant).is_some_and(|(known, id)| !known.contains(&id))
    }

    /// Returns whether the endpoint is open to requests. For a pattern, returns whether an endpoint that it matches may
    /// be.
    fn serves(&self, name: &str) -> bool {
        let is_dynamic = |name: &str| self.overlay.endpoints.contains_key(&EntryKey::endpoint(name));
        let has_entry = || {
            is_dynamic(name) || self.matching(name).iter().any(|entry| entry.0 == name || is_dynamic(entry.0))
        };
        !self.is_closed(name) && (is_pattern(name) || !self.overlay.scope.requires(name) || has_entry())
    }

    /// Returns whether the endpoint `name` has a guard that the endpoint `other` does not share.
    fn is_guarded(&self, name: &str, other: &str) -> bool {
        let shared = self.matching(other);
        let tenant = tenant_of(name)
            .filter(|id| tenant_of(other) != Some(*id))
            .and_then(|id| self.overlay.config.proxy.tenants.get(id));
        let guards =
            |entry: &EndpointConfig| entry.internal || entry.access.is_some() || !entry.routes.is_empty();
        self.is_closed(name)
            || self.matching(name).iter().any(|entry| guards(entry.1) && !shared.contains(entry))
            || tenant.is_some_and(|tenant| tenant.auth.is_enabled())
    }

    fn endpoint_of(&self, host: &str) -> Option<String> {
        let table = &self.overlay.hosts;
        table.host(host).map(|owner| owner.endpoint.to_string()).or_else(|| table.named(host, None))
    }

    /// Lists the hosts that were guarded or closed on the `old` side, and lead to a different endpoint on this one.
    fn moved_hosts(&self, old: &Side<'_>, changed: &[&EntryKey]) -> Vec<WeakenedGuard> {
        let mut found = Vec::new();
        for host in old.hosts(changed).union(&self.hosts(changed)) {
            let Some(from) = old.endpoint_of(host) else { continue };
            let Some(to) = self.endpoint_of(host) else { continue };
            if from != to && old.is_guarded(&from, &to) && self.serves(&to) {
                let change = format!("now gets the requests for {host}, which were guarded or closed");
                found.push(finding(format!("proxy.endpoints.{to}"), &to, change));
            }
        }
        found
    }

    /// Returns the hosts that may lead to a different endpoint on the other side. A domain is listed as its wildcard.
    fn hosts(&self, changed: &[&EntryKey]) -> BTreeSet<String> {
        let Overlay { endpoints, errors, config, .. } = self.overlay;
        let entries = changed.iter().copied().chain(errors.keys()).filter_map(|key| endpoints.get(key));
        let hosts = entries.flat_map(|entry| &entry.claims).filter_map(|claim| match &claim.address {
            Address::Host(host) => Some(host.to_string()),
            _ => None,
        });
        let domains = config.proxy.tenants.get(CLOSED_TENANT).into_iter().flat_map(|closed| &closed.domains);
        hosts.chain(domains.map(|domain| format!("*.{domain}"))).collect()
    }

    /// Repeats the first finding about each pattern for the endpoints that the pattern matches and that have entries of
    /// their own.
    fn affected_by_patterns(&self, found: &[WeakenedGuard]) -> Vec<WeakenedGuard> {
        let named = found.iter().rev().filter_map(|guard| Some((guard.endpoint.as_deref()?, guard)));
        let first: BTreeMap<_, _> =
            named.filter(|(name, guard)| is_pattern(name) && guard.key != "dynamic.required").collect();
        let patterns = PatternMap::new(first.into_iter());
        if patterns.is_empty() {
            return Vec::new();
        }
        let names = self.overlay.entries().map(|(name, _)| name);
        let affected = names.filter(|name| !is_pattern(name)).filter_map(|name| {
            let guard = patterns.matching(name).pop()?;
            if !self.serves(name) {
                return None;
            }
            Some(finding(guard.key.clone(), name, format!("{}, which affects {name}", guard.change)))
        });
        affected.take(MAX_AFFECTED).collect()
    }

    /// Returns a configuration with only the entries `keys`, their tenants, and the targets of their routes on either
    /// side.
    fn excerpt(&self, keys: &[&EntryKey], other: &Side<'_>) -> Config {
        let overlay = self.overlay;
        let mut config = Config::default();
        config.proxy.auth = overlay.file().proxy.auth.clone();
        for key in keys {
            let name = key.name();
            let id = if key.is_tenant() { Some(name) } else { tenant_of(name) };
            if let Some(id) = id
                && let Some(clients) = overlay.config.proxy.tenants.get(id)
            {
                config.proxy.tenants.insert(id.to_owned(), clients.clone());
            }
            if let Some(checked) = overlay.tenants.get(*key)
                && let Ok(tenant) = &checked.result
                && let Some(agents) = &tenant.upstream
            {
                config.upstream.tenants.push(TenantConfig { id: name.to_owned(), auth: agents.auth.clone() });
            }
            if let Some(entry) = overlay.entry(key) {
                config.proxy.endpoints.insert(name.to_owned(), entry.clone());
            }

            let routes = [overlay.entry(key), other.overlay.entry(key)]
                .into_iter()
                .flatten()
                .flat_map(|entry| &entry.routes);
            for target in routes.filter_map(|route| Some(qualify(route.endpoint.as_deref()?, name))) {
                // A target that is closed on both sides guards the route as well, so it counts as having `access`.
                if !self.serves(&target) && !other.serves(&target) {
                    config.proxy.endpoints.entry(target.clone()).or_default().access.get_or_insert_default();
                }
                let entries = self
                    .matching(&target)
                    .into_iter()
                    .filter(|entry| self.serves(entry.0) && other.serves(entry.0));
                config.proxy.endpoints.extend(entries.map(|&(name, entry)| (name.to_owned(), entry.clone())));
            }
        }
        config
    }
}

fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?'])
}

fn finding(key: String, endpoint: &str, change: String) -> WeakenedGuard {
    WeakenedGuard { key, endpoint: Some(endpoint.to_owned()), tenant: None, change }
}
