//! How much of a limit each tenant holds, and whether it may have more.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use piko_wire::TenantId;

/// The factor by which a tenant's units may exceed those that it leaves free. One tenant alone thus gets eight ninths
/// of a limit.
const ALPHA: usize = 8;

/// A tenant, where `None` is the default tenant.
pub type Tenant = Option<TenantId>;

/// Whether a tenant that holds `held` units gets one more, while all hold `used` of `max`. This is the dynamic
/// threshold of Choudhury and Hahne, by which switches share their buffers among ports. It needs no number of tenants.
pub fn has_room(held: usize, used: usize, max: usize) -> bool {
    used < max && held <= ALPHA.saturating_mul(max - used - 1)
}

/// The units that each tenant holds.
#[derive(Default)]
pub struct Holdings {
    by_tenant: HashMap<Tenant, usize>,
    total: usize,
}

impl Holdings {
    /// Returns the units that one tenant holds.
    pub fn of(&self, tenant: &Tenant) -> usize {
        self.by_tenant.get(tenant).copied().unwrap_or_default()
    }

    /// Returns the units that all tenants hold together.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns the tenant that holds the most units, and their number.
    pub fn largest(&self) -> Option<(&Tenant, usize)> {
        self.by_tenant.iter().map(|(tenant, held)| (tenant, *held)).max_by_key(|(_, held)| *held)
    }

    /// Adds units to those that a tenant holds.
    pub fn add(&mut self, tenant: &Tenant, units: usize) {
        *self.by_tenant.entry(tenant.clone()).or_default() += units;
        self.total += units;
    }

    /// Undoes [`Holdings::add`].
    pub fn remove(&mut self, tenant: &Tenant, units: usize) {
        self.by_tenant
            .entry(tenant.clone())
            .and_replace_entry_with(|_, held| (held > units).then(|| held - units));
        self.total -= units;
    }
}

impl<'a> FromIterator<&'a Tenant> for Holdings {
    fn from_iter<I: IntoIterator<Item = &'a Tenant>>(units: I) -> Holdings {
        let mut holdings = Holdings::default();
        for tenant in units {
            holdings.add(tenant, 1);
        }
        holdings
    }
}

/// Shared [`Holdings`] whose units are released by guards. Clones count together.
#[derive(Clone, Default)]
pub struct Shares(Arc<Mutex<Holdings>>);

/// One unit, released on drop.
pub struct Share {
    all: Shares,
    tenant: Tenant,
}

impl Shares {
    /// Returns the units that one tenant holds.
    pub fn of(&self, tenant: &Tenant) -> usize {
        self.0.lock().of(tenant)
    }

    /// Takes a unit, whatever the tenant holds.
    pub fn acquire(&self, tenant: &Tenant) -> Share {
        self.0.lock().add(tenant, 1);
        Share { all: self.clone(), tenant: tenant.clone() }
    }

    /// Takes one of `max` units, unless the tenant has used up its share.
    pub fn try_acquire(&self, tenant: &Tenant, max: usize) -> Option<Share> {
        let holdings = &mut *self.0.lock();
        if !has_room(holdings.of(tenant), holdings.total, max) {
            return None;
        }
        holdings.add(tenant, 1);
        Some(Share { all: self.clone(), tenant: tenant.clone() })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.tenant, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_leaves_room_for_the_next() {
        for (max, expected) in [(1, [1, 0, 0]), (2, [1, 1, 0]), (20, [17, 2, 1]), (9000, [8000, 889, 98])] {
            let shares = Shares::default();
            let fill =
                |id: &str| Vec::from_iter(std::iter::from_fn(|| shares.try_acquire(&id.parse().ok(), max)));
            assert_eq!(["acme", "", "globex"].map(fill).map(|held| held.len()), expected);
            assert!(shares.0.lock().by_tenant.is_empty());
        }
    }
}
