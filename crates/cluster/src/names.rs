//! Index of endpoint names that an exact lookup by host misses: names with uppercase letters, and wildcards.
//!
//! Ordinary lowercase names are not indexed, so the index is usually empty and adds no cost to requests. It covers the
//! local table and those of all other nodes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::RwLock;
use piko_wire::{EndpointId, EndpointKey, TenantId};

/// Maximum indexed names without a listener. Names with a listener are bounded only by the tables: a shared limit would
/// let one tenant crowd out the others.
const MAX_GONE: usize = 50_000;
/// Maximum names that differ only in case. A lookup checks each of them.
const MAX_CASE_VARIANTS: usize = 8;

/// An index of mixed-case and wildcard endpoint names.
#[derive(Debug, Default)]
pub struct Names {
    inner: RwLock<Inner>,
    total: AtomicUsize,
    wildcards: AtomicUsize,
}

#[derive(Debug, Default)]
struct Inner {
    /// Keyed by tenant and lowercase name.
    tenants: HashMap<Option<TenantId>, HashMap<String, Vec<Name>>>,
    total: usize,
    /// Names without a listener. They are kept for a while so requests can wait for the listener to return.
    gone: usize,
    wildcards: usize,
}

#[derive(Debug)]
struct Name {
    id: EndpointId,
    /// The number of tables and protocols that list it.
    listeners: usize,
}

impl Names {
    /// Records that a table added the name.
    pub fn learn(&self, key: &EndpointKey) {
        if !is_special(&key.endpoint) {
            return;
        }
        let inner = &mut *self.inner.write();
        // A sweep scans every name, so amortize it.
        if inner.gone >= MAX_GONE.max(inner.total / 2) {
            inner.sweep();
        }
        let tenant = inner.tenants.entry(key.tenant.clone()).or_default();
        let case_variants = tenant.entry(key.endpoint.as_str().to_ascii_lowercase()).or_default();
        if let Some(name) = case_variants.iter_mut().find(|name| name.id == key.endpoint) {
            inner.gone -= usize::from(name.listeners == 0);
            name.listeners += 1;
        } else if case_variants.len() < MAX_CASE_VARIANTS {
            // Most names have one variant, and `push` alone would allocate room for four.
            case_variants.reserve_exact(1);
            case_variants.push(Name { id: key.endpoint.clone(), listeners: 1 });
            inner.total += 1;
            inner.wildcards += usize::from(key.endpoint.is_wildcard());
        }
        self.count(inner);
    }

    /// Records that a table removed the name.
    pub fn forget(&self, key: &EndpointKey) {
        if !is_special(&key.endpoint) {
            return;
        }
        let inner = &mut *self.inner.write();
        let tenant = inner.tenants.get_mut(&key.tenant);
        let case_variants =
            tenant.and_then(|names| names.get_mut(&key.endpoint.as_str().to_ascii_lowercase()));
        let name = case_variants
            .and_then(|case_variants| case_variants.iter_mut().find(|name| name.id == key.endpoint));
        if let Some(name) = name.filter(|name| name.listeners > 0) {
            name.listeners -= 1;
            inner.gone += usize::from(name.listeners == 0);
        }
    }

    /// Whether the index is empty, in which case an exact lookup is sufficient.
    pub fn is_empty(&self) -> bool {
        self.total.load(Relaxed) == 0
    }

    /// Whether any indexed name is a wildcard.
    pub fn has_wildcards(&self) -> bool {
        self.wildcards.load(Relaxed) > 0
    }

    /// The names that equal `lower`, ignoring case.
    pub fn case_variants(&self, tenant: &Option<TenantId>, lower: &str) -> Vec<EndpointId> {
        let inner = self.inner.read();
        let case_variants = inner.tenants.get(tenant).and_then(|names| names.get(lower));
        case_variants.into_iter().flatten().map(|name| name.id.clone()).collect()
    }

    fn count(&self, inner: &Inner) {
        self.total.store(inner.total, Relaxed);
        self.wildcards.store(inner.wildcards, Relaxed);
    }
}

impl Inner {
    /// Removes names without a listener.
    fn sweep(&mut self) {
        for names in self.tenants.values_mut() {
            names.retain(|_, case_variants| {
                case_variants.retain(|name| name.listeners > 0);
                !case_variants.is_empty()
            });
        }
        self.tenants.retain(|_, names| !names.is_empty());
        let left = || self.tenants.values().flat_map(HashMap::values).flatten();
        self.total = left().count();
        self.gone = 0;
        self.wildcards = left().filter(|name| name.id.is_wildcard()).count();
    }
}

fn is_special(id: &EndpointId) -> bool {
    id.is_wildcard() || id.as_str().bytes().any(|byte| byte.is_ascii_uppercase())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn key(text: &str) -> EndpointKey {
        text.parse().unwrap()
    }

    fn case_variants(names: &Names, tenant: &str, lower: &str) -> Vec<String> {
        let tenant = (!tenant.is_empty()).then(|| tenant.parse().unwrap());
        names.case_variants(&tenant, lower).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_mixed_case_and_wildcard_names_are_indexed() {
        let names = Names::default();
        names.learn(&key("plain.name-1"));
        assert!(names.is_empty());
        for name in ["Shop", "acme/SHOP", "*.s3"] {
            names.learn(&key(name));
        }
        assert_eq!(case_variants(&names, "", "shop"), ["Shop"]);
        assert_eq!(case_variants(&names, "acme", "shop"), ["SHOP"]);
        assert_eq!(case_variants(&names, "", "*.s3"), ["*.s3"]);
        assert!(names.has_wildcards());
        names.forget(&key("Shop"));
        assert_eq!(case_variants(&names, "", "shop"), ["Shop"], "its listener may come back");
    }

    #[test]
    fn names_are_bounded() {
        let names = Names::default();
        for n in 0..40u32 {
            let cased = |(i, c): (usize, char)| if n >> i & 1 == 0 { c } else { c.to_ascii_uppercase() };
            names.learn(&key(&"abcdef".chars().enumerate().map(cased).collect::<String>()));
        }
        assert_eq!(case_variants(&names, "", "abcdef").len(), MAX_CASE_VARIANTS);
        for n in 0..2 * MAX_GONE + 10 {
            names.learn(&key(&format!("N{n}")));
            names.forget(&key(&format!("N{n}")));
        }
        assert!(names.total.load(Relaxed) <= MAX_GONE + MAX_CASE_VARIANTS);
        assert_eq!(
            case_variants(&names, "", &format!("n{}", 2 * MAX_GONE + 9)).len(),
            1,
            "the newest is kept"
        );
        assert_eq!(
            case_variants(&names, "", "abcdef").len(),
            MAX_CASE_VARIANTS,
            "those with a listener stayed"
        );
    }

    /// Guards against a shared limit that one tenant's mixed-case names could exhaust.
    #[test]
    fn one_tenant_cannot_crowd_out_other_names() {
        let names = Names::default();
        for n in 0..100_000 {
            names.learn(&key(&format!("acme/N{n}")));
        }
        names.learn(&key("*.s3"));
        assert_eq!(case_variants(&names, "", "*.s3"), ["*.s3"]);
    }
}
