//! The list of idle instances. A thread prefers the instance that it used last, which is still in its core's cache.

use std::sync::atomic::AtomicBool;
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

thread_local! {
    static THREAD: ThreadId = thread::current().id();
}

/// Idle instances, newest last, each with the thread that used it last. The list is `None` after [`Idle::close`].
pub(crate) struct Idle<T>(Mutex<Option<Vec<(ThreadId, T)>>>);

impl<T> Idle<T> {
    pub(crate) fn new() -> Idle<T> {
        Idle(Mutex::new(Some(Vec::new())))
    }

    /// Takes the calling thread's newest instance, or else the newest of any thread. Returns `None` only if none is
    /// idle.
    pub(crate) fn take(&self) -> Option<T> {
        let own = THREAD.with(|id| *id);
        let mut idle = self.0.lock();
        let idle = idle.as_mut()?;
        let newest = idle.len().checked_sub(1)?;
        let position = idle.iter().rposition(|(thread, _)| *thread == own).unwrap_or(newest);
        let (_, instance) = idle.remove(position);
        Some(instance)
    }

    /// Returns an instance to the list, or drops it if the list is closed.
    pub(crate) fn put(&self, instance: T) {
        if let Some(idle) = &mut *self.0.lock() {
            idle.push((THREAD.with(|id| *id), instance));
        }
    }

    /// Returns the number of instances, or `None` if the list is closed.
    pub(crate) fn count(&self) -> Option<usize> {
        self.0.lock().as_ref().map(Vec::len)
    }

    /// Drops the oldest tenth of the instances beyond `keep`.
    pub(crate) fn shrink(&self, keep: usize) {
        let mut idle = self.0.lock();
        let Some(list) = idle.as_mut() else { return };
        let surplus = list.len().saturating_sub(keep);
        let dropped: Vec<_> = list.drain(..surplus.div_ceil(10)).collect();
        // Freeing an instance takes system calls, so unlock first.
        drop(idle);
        drop(dropped);
    }

    /// Drops all instances and rejects future ones.
    pub(crate) fn close(&self) {
        *self.0.lock() = None;
    }
}

/// The CPU time of `init` above which a plugin gets [`DEFAULT_SPARES`].
const SLOW_INIT: Duration = Duration::from_millis(20);
const DEFAULT_SPARES: usize = 2;

/// The number of instances to keep idle, and the state of their preparation.
pub(crate) struct Spares {
    pub(crate) count: usize,
    /// The CPU time that the first instance took to initialize.
    pub(crate) init_time: Duration,
    /// Whether a task is creating spares.
    pub(crate) is_preparing: AtomicBool,
    /// Signals that an instance has become idle.
    pub(crate) available: Notify,
}

impl Spares {
    pub(crate) fn new(configured: Option<u32>, init_time: Duration) -> Spares {
        let default = if init_time > SLOW_INIT { DEFAULT_SPARES } else { 0 };
        let count = configured.map_or(default, |count| count as usize);
        Spares { count, init_time, is_preparing: AtomicBool::new(false), available: Notify::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_prefers_its_own_instances() {
        let idle = Idle::new();
        idle.put("older");
        idle.put("newer");
        thread::scope(|scope| drop(scope.spawn(|| idle.put("another thread's"))));
        let taken: Vec<_> = std::iter::from_fn(|| idle.take()).collect();
        assert_eq!(taken, ["newer", "older", "another thread's"]);
    }

    #[test]
    fn closed_list_keeps_nothing() {
        let idle = Idle::new();
        idle.put(1);
        idle.close();
        idle.put(2);
        assert_eq!(idle.take(), None);
    }
}
