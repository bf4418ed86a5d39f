//! The memory budget of a node's suspended tunnels. Clients keep sending to them, and nothing drains their queues.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use piko_policy::share::{Holdings, Tenant};

use crate::upstream::agent::BundleName;

/// The budget in bytes, which holds about 13,000 tunnels with one idle session each.
const BUDGET: usize = 512 << 20;

/// The suspended tunnels that have open streams.
#[derive(Default)]
pub(crate) struct MemoryBudget(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    /// The tunnels in order of suspension.
    tunnels: BTreeMap<u64, Charge>,
    holdings: Holdings,
    last_key: u64,
}

/// The memory that one tunnel holds.
struct Charge {
    name: BundleName,
    tenant: Tenant,
    bytes: usize,
}

/// One tunnel's share of the budget, released on drop.
pub(crate) struct Share<'a> {
    all: &'a MemoryBudget,
    key: u64,
}

impl MemoryBudget {
    /// Adds a tunnel that holds nothing yet.
    pub(crate) fn enter(&self, name: BundleName, tenant: &Tenant) -> Share<'_> {
        let ledger = &mut *self.0.lock();
        ledger.last_key += 1;
        ledger.tunnels.insert(ledger.last_key, Charge { name, tenant: tenant.clone(), bytes: 0 });
        Share { all: self, key: ledger.last_key }
    }
}

impl Share<'_> {
    /// Records the tunnel's memory, and returns the tunnels that must close to meet the budget: the oldest of the
    /// tenant that holds most.
    pub(crate) fn set(&self, bytes: usize) -> Vec<BundleName> {
        let ledger = &mut *self.all.0.lock();
        let mut evicted = Vec::new();
        if let Some(charge) = ledger.tunnels.get_mut(&self.key) {
            ledger.holdings.remove(&charge.tenant, charge.bytes);
            // The cap makes the sum fit in 32 bits.
            charge.bytes = bytes.min(BUDGET + 1);
            ledger.holdings.add(&charge.tenant, charge.bytes);
        }
        while ledger.holdings.total() > BUDGET
            && let Some(name) = ledger.evict()
        {
            evicted.push(name);
        }
        evicted
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(self.key);
    }
}

impl Ledger {
    /// Removes the oldest tunnel of the tenant that holds most.
    fn evict(&mut self) -> Option<BundleName> {
        let (largest, _) = self.holdings.largest()?;
        let (key, _) = self.tunnels.iter().find(|(_, charge)| charge.tenant == *largest)?;
        self.remove(*key)
    }

    fn remove(&mut self, key: u64) -> Option<BundleName> {
        let Charge { name, tenant, bytes } = self.tunnels.remove(&key)?;
        self.holdings.remove(&tenant, bytes);
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenant_that_holds_most_goes_first() {
        let all = MemoryBudget::default();
        let [old, busy] = [(); 2].map(|()| BundleName::random());
        let quiet = all.enter(old, &"quiet".parse().ok());
        assert!(quiet.set(1).is_empty());
        assert!(all.enter(busy, &"busy".parse().ok()).set(BUDGET) == [busy]);
    }

    #[test]
    fn the_oldest_tunnels_go_first() {
        let all = MemoryBudget::default();
        let names = [(); 3].map(|()| BundleName::random());
        let [first, second, third] = names.map(|name| all.enter(name, &None));
        assert!(second.set(BUDGET / 2).is_empty() && first.set(BUDGET / 2).is_empty());
        assert!(third.set(1) == [names[0]]);
        assert!(first.set(BUDGET).is_empty(), "it is already closing");
        drop((first, second));
        assert!(third.set(BUDGET).is_empty());
    }
}
