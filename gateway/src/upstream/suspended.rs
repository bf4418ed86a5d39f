//! The memory budget of a node's suspended tunnels. Clients keep sending to them, and nothing drains their queues.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::bundle::BundleName;

/// In bytes. It holds about 4,000 tunnels with one idle session each.
const BUDGET: u64 = 512 << 20;

/// The suspended tunnels that have open streams.
#[derive(Default)]
pub(super) struct Suspended(Mutex<Ledger>);

#[derive(Default)]
struct Ledger {
    /// In order of suspension.
    tunnels: BTreeMap<u64, (BundleName, u64)>,
    total: u64,
    last: u64,
}

/// One tunnel's share of the budget, released on drop.
pub(super) struct Share<'a> {
    all: &'a Suspended,
    key: u64,
}

impl Suspended {
    pub(super) fn enter(&self, name: BundleName) -> Share<'_> {
        let ledger = &mut *self.0.lock();
        ledger.last += 1;
        ledger.tunnels.insert(ledger.last, (name, 0));
        Share { all: self, key: ledger.last }
    }
}

impl Share<'_> {
    /// Records the tunnel's memory, and returns the tunnels that must close to meet the budget, oldest first.
    pub(super) fn set(&self, bytes: u64) -> Vec<BundleName> {
        let (ledger, mut evicted) = (&mut *self.all.0.lock(), Vec::new());
        if let Some((_, held)) = ledger.tunnels.get_mut(&self.key) {
            ledger.total = ledger.total + bytes - std::mem::replace(held, bytes);
        }
        while ledger.total > BUDGET
            && let Some((_, (name, held))) = ledger.tunnels.pop_first()
        {
            ledger.total -= held;
            evicted.push(name);
        }
        evicted
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let ledger = &mut *self.all.0.lock();
        ledger.total -= ledger.tunnels.remove(&self.key).map_or(0, |(_, held)| held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_tunnels_go_first() {
        let (all, names) = (Suspended::default(), [(); 3].map(|()| BundleName::random()));
        let [first, second, third] = names.map(|name| all.enter(name));
        assert!(second.set(BUDGET / 2).is_empty() && first.set(BUDGET / 2).is_empty());
        assert!(third.set(1) == [names[0]]);
        assert!(first.set(BUDGET).is_empty(), "it is already closing");
        drop((first, second));
        assert!(third.set(BUDGET).is_empty());
    }
}
