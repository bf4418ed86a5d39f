//! The guards that a change of the document removes or weakens, found by comparing the two results.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use piko_policy::config::qualify;
use piko_policy::{PatternMap, normal_domain};
use piko_wire::TenantId;

use super::claims::{Address, CLOSED, CLOSED_TENANT};
use super::scope::{spans_tenants, tenant_of};
use super::state::Overlay;
use crate::config::weakened::{WeakenedGuard, weakened_guards};
use crate::config::{Config, EndpointConfig, TenantConfig};
use crate::dynamic::document::EntryKey;

/// Maximum endpoints that are listed after their patterns. Each takes a line of the log.
const MAX_AFFECTED: usize = 1000;

/// One of the two results.
struct Side<'o> {
    overlay: &'o Overlay,
    closed: PatternMap<()>,
    tenants: Option<HashSet<TenantId>>,
    /// Most writes need no index of all entries.
    entries: OnceCell<PatternMap<(&'o str, &'o EndpointConfig)>>,
}

impl Overlay {
    /// Lists what `self` admits that `before` did not. Both have the same file.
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
        for key in served.iter().filter(|key| is_pattern(key.name()) && !before.endpoints.contains_key(**key))
        {
            let name = key.name();
            if self.scope.requires(name) || spans_tenants(name) && !self.file().dynamic.required.is_empty() {
                found.push(finding("dynamic.required".into(), name, format!("is now met for all of {name}")));
            }
        }
        found.extend(new.affected_by_patterns(&found));
        for host in old.hosts(&changed).union(&new.hosts(&changed)) {
            let Some((from, to)) = old.endpoint_of(host).zip(new.endpoint_of(host)) else { continue };
            if from != to && old.is_guarded(&from, &to) && new.serves(&to) {
                let change = format!("now gets the requests for {host}, which were guarded or closed");
                found.push(finding(format!("proxy.endpoints.{to}"), &to, change));
            }
        }
        found.extend(
            changed.iter().filter(|key| key.is_tenant()).flat_map(|key| self.released_domains(before, key)),
        );
        found
    }

    /// The guarded domains of a deleted tenant whose hosts now select endpoints that need no token.
    fn released_domains(&self, before: &Overlay, key: &EntryKey) -> Vec<WeakenedGuard> {
        let proxy = &self.config.proxy;
        let deleted = before.config.proxy.tenants.get(key.name()).filter(|tenant| {
            tenant.auth.is_enabled() && !proxy.auth.is_enabled() && !proxy.tenants.contains_key(key.name())
        });
        let is_served = |domain: &&String| {
            proxy.domains.is_empty() && !self.file().dynamic.store
                || proxy.domains.iter().any(|own| normal_domain(domain).ends_with(&normal_domain(own)))
        };
        let released = deleted.into_iter().flat_map(|tenant| &tenant.domains).filter(is_served);
        let change =
            |domain| format!("is removed, so hosts under {domain} now select the default tenant's endpoints");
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

    /// Whether the endpoint is open to requests, or one that the pattern matches may be.
    fn serves(&self, name: &str) -> bool {
        let is_dynamic = |name: &str| self.overlay.endpoints.contains_key(&EntryKey::endpoint(name));
        let has_entry = || {
            is_dynamic(name) || self.matching(name).iter().any(|entry| entry.0 == name || is_dynamic(entry.0))
        };
        !self.is_closed(name) && (is_pattern(name) || !self.overlay.scope.requires(name) || has_entry())
    }

    /// Whether the endpoint has a guard that `other` does not share.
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

    /// The hosts that may have another endpoint on the other side. A wildcard stands for a domain.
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

    /// Repeats a finding of each pattern for the endpoints that it matches, as far as entries name them.
    fn affected_by_patterns(&self, found: &[WeakenedGuard]) -> Vec<WeakenedGuard> {
        let named = found.iter().rev().filter_map(|guard| Some((guard.endpoint.as_deref()?, guard)));
        let first: BTreeMap<_, _> =
            named.filter(|(name, guard)| is_pattern(name) && guard.key != "dynamic.required").collect();
        let patterns = PatternMap::new(first.into_iter());
        let names = self.overlay.entries().take_while(|_| !patterns.is_empty()).map(|(name, _)| name);
        let affected = names.filter(|name| !is_pattern(name)).filter_map(|name| {
            let guard = patterns.matching(name).pop()?;
            if !self.serves(name) {
                return None;
            }
            Some(finding(guard.key.clone(), name, format!("{}, which affects {name}", guard.change)))
        });
        affected.take(MAX_AFFECTED).collect()
    }

    /// A configuration with only these entries, their tenants, and the targets of their routes on either side.
    fn excerpt(&self, keys: &[&EntryKey], other: &Side<'_>) -> Config {
        let overlay = self.overlay;
        let mut config = Config::default();
        config.proxy.auth = overlay.file().proxy.auth.clone();
        for key in keys {
            let name = key.name();
            let id = if key.is_tenant() { Some(name) } else { tenant_of(name) };
            let clients = id.and_then(|id| overlay.config.proxy.tenants.get_key_value(id));
            config.proxy.tenants.extend(clients.map(|(id, clients)| (id.clone(), clients.clone())));
            let agents =
                overlay.tenants.get(*key).and_then(|checked| checked.result.as_ref().ok()?.upstream.clone());
            config
                .upstream
                .tenants
                .extend(agents.map(|agents| TenantConfig { id: name.to_owned(), auth: agents.auth }));
            config.proxy.endpoints.extend(overlay.entry(key).map(|entry| (name.to_owned(), entry.clone())));
            let routes = [overlay.entry(key), other.overlay.entry(key)]
                .into_iter()
                .flatten()
                .flat_map(|entry| &entry.routes);
            for target in routes.filter_map(|route| Some(qualify(route.endpoint.as_deref()?, name))) {
                // A closed target guards the path as well.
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
