//! The memory budget of a node's suspended tunnels. Clients keep sending to them, and nothing drains their queues.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use piko_policy::share::{Holdings, Tenant};

use crate::upstream::agent::BundleName;

/// In bytes. It holds about 13,000 tunnels with one idle session each.
const BUDGET: usize = 512 << 20;

/// The suspended tunnels that have open streams.
#[derive(Default)]
pub(crate) struct Suspended(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    /// In order of suspension.
    tunnels: BTreeMap<u64, (BundleName, Tenant, usize)>,
    holdings: Holdings,
    last: u64,
}

/// One tunnel's share of the budget, released on drop.
pub(crate) struct Share<'a> {
    all: &'a Suspended,
    key: u64,
}

impl Suspended {
    pub(crate) fn enter(&self, name: BundleName, tenant: &Tenant) -> Share<'_> {
        let ledger = &mut *self.0.lock();
        ledger.last += 1;
        ledger.tunnels.insert(ledger.last, (name, tenant.clone(), 0));
        Share { all: self, key: ledger.last }
    }
}

impl Share<'_> {
    /// Records the tunnel's memory, and returns the tunnels that must close to meet the budget: the oldest of the
    /// tenant that holds most.
    pub(crate) fn set(&self, bytes: usize) -> Vec<BundleName> {
        let ledger = &mut *self.all.0.lock();
        let mut evicted = Vec::new();
        if let Some((_, tenant, held)) = ledger.tunnels.get_mut(&self.key) {
            // Capped, so that the sum fits in 32 bits.
            ledger.holdings.remove(tenant, std::mem::replace(held, bytes.min(BUDGET + 1)));
            ledger.holdings.add(tenant, *held);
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
    fn evict(&mut self) -> Option<BundleName> {
        let (largest, _) = self.holdings.largest()?;
        let (key, _) = self.tunnels.iter().find(|(_, (_, tenant, _))| tenant == largest)?;
        self.remove(*key)
    }

    fn remove(&mut self, key: u64) -> Option<BundleName> {
        let (name, tenant, held) = self.tunnels.remove(&key)?;
        self.holdings.remove(&tenant, held);
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenant_that_holds_most_goes_first() {
        let all = Suspended::default();
        let [old, busy] = [(); 2].map(|()| BundleName::random());
        let quiet = all.enter(old, &"quiet".parse().ok());
        assert!(quiet.set(1).is_empty());
        assert!(all.enter(busy, &"busy".parse().ok()).set(BUDGET) == [busy]);
    }

    #[test]
    fn the_oldest_tunnels_go_first() {
        let all = Suspended::default();
        let names = [(); 3].map(|()| BundleName::random());
        let [first, second, third] = names.map(|name| all.enter(name, &None));
        assert!(second.set(BUDGET / 2).is_empty() && first.set(BUDGET / 2).is_empty());
        assert!(third.set(1) == [names[0]]);
        assert!(first.set(BUDGET).is_empty(), "it is already closing");
        drop((first, second));
        assert!(third.set(BUDGET).is_empty());
    }
}
