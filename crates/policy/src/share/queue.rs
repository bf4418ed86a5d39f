//! A bounded queue that takes tenants in turn, and each tenant's items in order.

use std::collections::VecDeque;

use hashbrown::HashMap;

use super::holdings::Tenant;

/// A bounded queue that serves tenants in round-robin order. With one tenant, it is a FIFO queue.
pub struct FairQueue<T> {
    /// The items of each tenant. A queue is removed as soon as it is empty.
    queues: HashMap<Tenant, VecDeque<T>>,
    /// The keys of `queues`, in the order of their turns.
    turns: VecDeque<Tenant>,
    len: usize,
    capacity: usize,
}

impl<T> FairQueue<T> {
    /// Creates an empty queue for up to `capacity` items.
    pub fn new(capacity: usize) -> FairQueue<T> {
        FairQueue { queues: HashMap::new(), turns: VecDeque::new(), len: 0, capacity }
    }

    /// Returns the number of items of all tenants.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no tenant has an item.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds an item. A full queue evicts and returns the newest item of the tenant that has the most, which may be the
    /// item that is being added.
    pub fn push(&mut self, tenant: &Tenant, item: T) -> Option<T> {
        let mut evicted = None;
        if self.len < self.capacity {
            self.len += 1;
        } else {
            let own = self.queues.get(tenant).map_or(0, VecDeque::len);
            let longest = self.queues.values_mut().max_by_key(|queue| queue.len());
            let Some(longer) = longest.filter(|queue| queue.len() > own + 1) else { return Some(item) };
            evicted = longer.pop_back();
        }
        let queue = self.queues.entry(tenant.clone()).or_default();
        if queue.is_empty() {
            self.turns.push_back(tenant.clone());
        }
        queue.push_back(item);
        evicted
    }

    /// Takes the oldest item of the next tenant.
    pub fn pop(&mut self) -> Option<T> {
        self.pop_if(|_| true)
    }

    /// Takes the oldest item of the next tenant for which that item is ready. The tenants that are skipped keep their
    /// turn.
    pub(super) fn pop_if(&mut self, is_ready: impl Fn(&T) -> bool) -> Option<T> {
        let turn = self.turns.iter().position(|tenant| self.queues[tenant].front().is_some_and(&is_ready))?;
        let tenant = self.turns.remove(turn)?;
        let queue = self.queues.get_mut(&tenant)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&tenant);
        } else {
            self.turns.push_back(tenant);
        }
        self.len -= 1;
        item
    }

    /// Removes the tenant's first item that matches, whatever its position.
    pub(super) fn remove(&mut self, tenant: &Tenant, matches: impl Fn(&T) -> bool) -> Option<T> {
        let queue = self.queues.get_mut(tenant)?;
        let item = queue.remove(queue.iter().position(matches)?);
        if queue.is_empty() {
            self.queues.remove(tenant);
            self.turns.retain(|other| other != tenant);
        }
        self.len -= 1;
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_take_turns_and_the_longest_queue_is_cut() {
        let mut queue = FairQueue::new(5);
        let items = ["a1", "a2", "a3", "a4", "a5", "a6", "b1", "b2", "b3"].into_iter();
        let evicted: Vec<_> = items.filter_map(|item| queue.push(&item[..1].parse().ok(), item)).collect();
        assert_eq!(evicted, ["a6", "a5", "a4", "b3"]);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), ["a1", "b1", "a2", "b2", "a3"]);
        assert!(queue.is_empty() && queue.queues.is_empty());
    }
}
