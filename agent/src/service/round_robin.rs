//! Round-robin selection among a listener's replicas.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Items that take turns. Never empty.
pub(crate) struct RoundRobin<T> {
    items: Box<[T]>,
    turn: AtomicUsize,
}

impl<T> RoundRobin<T> {
    pub(crate) fn new(items: Vec<T>) -> Option<RoundRobin<T>> {
        (!items.is_empty()).then(|| RoundRobin { items: items.into(), turn: AtomicUsize::new(0) })
    }

    pub(crate) fn next(&self) -> &T {
        &self.items[self.turn.fetch_add(1, Relaxed) % self.items.len()]
    }

    pub(crate) fn all(&self) -> &[T] {
        &self.items
    }
}
