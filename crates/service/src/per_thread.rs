//! The index of a worker thread, which selects its share of a connection pool.

use std::cell::Cell;

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
}

/// Makes the calling thread the worker with this index.
pub fn set_index(index: usize) {
    INDEX.set(index);
}

/// Returns the index of the calling worker thread, or 0 on any other thread.
#[inline]
pub fn index() -> usize {
    INDEX.get()
}

/// Returns the calling thread's element of a non-empty per-thread slice. Other threads get the first element.
pub(crate) fn own<T>(all: &[T]) -> &T {
    all.get(index()).unwrap_or(&all[0])
}
