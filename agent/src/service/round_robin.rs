//! Round-robin selection among a listener's replicas.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A list of items that take turns. It is never empty.
pub(crate) struct RoundRobin<T> {
    items: Box<[T]>,
    turn: AtomicUsize,
}

impl<T> RoundRobin<T> {
    /// Returns `None` if there are no items.
    pub(crate) fn new(items: Vec<T>) -> Option<RoundRobin<T>> {
        if items.is_empty() {
            return None;
        }
        Some(RoundRobin { items: items.into(), turn: AtomicUsize::new(0) })
    }

    pub(crate) fn next(&self) -> &T {
        &self.items[self.turn.fetch_add(1, Relaxed) % self.items.len()]
    }

    pub(crate) fn all(&self) -> &[T] {
        &self.items
    }
}
