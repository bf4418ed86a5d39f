//! Idle connections to one service, with one list per thread so that a connection stays on the thread that opened it.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::per_thread;

/// The idle lists of one service.
pub(crate) struct IdleLists<T> {
    /// The lists, indexed by thread. A lock is contended only by eviction.
    all: Box<[Mutex<IdleList<T>>]>,
    /// The number of connections across all lists.
    count: AtomicUsize,
    max: usize,
    /// This wakes [`IdleLists::evict_idle`] when a list with no pending expiry gets one.
    filled: Notify,
}

struct IdleList<T> {
    /// A stack: the most recently used connection is taken first, so that the others can expire.
    idle: Vec<Idle<T>>,
    /// [`IdleLists::evict_idle`] has a wake-up scheduled for this list.
    watched: bool,
}

struct Idle<T> {
    connection: T,
    expires: Option<Instant>,
}

impl<T> IdleLists<T> {
    /// Creates one list per thread. `max` bounds the connections across all threads.
    pub(crate) fn new(threads: usize, max: usize) -> IdleLists<T> {
        let list = |_| Mutex::new(IdleList { idle: Vec::new(), watched: false });
        let all = (0..threads.max(1)).map(list).collect();
        IdleLists { all, count: AtomicUsize::new(0), max, filled: Notify::new() }
    }

    /// Takes the calling thread's most recently used connection.
    pub(crate) fn take(&self) -> Option<T> {
        let now = Instant::now();
        let mut list = per_thread::own(&self.all).lock();
        loop {
            let Idle { connection, expires } = list.idle.pop()?;
            self.count.fetch_sub(1, Relaxed);
            if expires.is_none_or(|expires| now < expires) {
                return Some(connection);
            }
        }
    }

    /// Adds a connection to the calling thread's list for at most `keep`. Drops it if the pool is full.
    pub(crate) fn put(&self, connection: T, keep: Option<Duration>) {
        // Increment before comparing, so that two threads cannot both take the last slot.
        if self.count.fetch_add(1, Relaxed) >= self.max {
            self.count.fetch_sub(1, Relaxed);
            return;
        }
        let expires = keep.map(|keep| Instant::now() + keep);
        let mut list = per_thread::own(&self.all).lock();
        list.idle.push(Idle { connection, expires });
        if !list.watched && expires.is_some() {
            list.watched = true;
            self.filled.notify_one();
        }
    }

    /// Closes the idle connections of every thread.
    pub(crate) fn clear(&self) {
        for list in &self.all {
            let expired = std::mem::take(&mut list.lock().idle);
            self.count.fetch_sub(expired.len(), Relaxed);
            // Close outside the lock: each is a system call.
            drop(expired);
        }
    }

    /// Closes connections as they expire. Never returns.
    pub(crate) async fn evict_idle(&self) {
        loop {
            match self.close_expired() {
                Some(next) => sleep_until(next).await,
                None => self.filled.notified().await,
            }
        }
    }

    /// Closes expired connections and returns the next expiry, if any.
    pub(crate) fn close_expired(&self) -> Option<Instant> {
        let now = Instant::now();
        let mut earliest = None;
        for list in &self.all {
            let mut list = list.lock();
            let expired: Vec<_> =
                list.idle.extract_if(.., |idle| idle.expires.is_some_and(|expires| expires <= now)).collect();
            let next = list.idle.iter().filter_map(|idle| idle.expires).min();
            list.watched = next.is_some();
            drop(list);

            self.count.fetch_sub(expired.len(), Relaxed);
            // Close outside the lock: each is a system call.
            drop(expired);
            earliest = [earliest, next].into_iter().flatten().min();
        }
        earliest
    }
}

#[cfg(test)]
mod tests {
    use piko_test_support::eventually;

    use super::*;

    #[test]
    fn lists_are_per_thread_and_share_one_limit() {
        let lists = IdleLists::new(2, 3);
        let first = 0;
        let second = 1;
        let on = |thread: usize, put: usize| {
            per_thread::set_index(thread);
            for _ in 0..put {
                lists.put((), None);
            }
            lists.take().is_some()
        };
        assert!(on(first, 1), "a thread gets its own connection back");
        assert!(on(first, 3));
        assert!(!on(second, 0), "another thread's connection is not taken");
        assert!(on(second, 1), "there is room for one more");
        assert_eq!(lists.count.load(Relaxed), 2);
        assert!(on(first, 5));
        assert_eq!(lists.count.load(Relaxed), 2, "no more than three are kept at once");
        lists.clear();
        assert_eq!(lists.count.load(Relaxed), 0);
        assert!(!on(first, 0));
    }

    #[tokio::test]
    async fn expired_connections_are_closed() {
        let lists = IdleLists::new(1, 9);
        let look = async {
            // Let `evict_idle` find the lists empty first.
            tokio::task::yield_now().await;
            for millis in [20, 50] {
                lists.put((), Some(Duration::from_millis(millis)));
            }
            lists.put((), None);
            let left = async || (lists.count.load(Relaxed) == 1).then_some(());
            eventually("only the connection without an expiry remains", left).await;
        };
        tokio::select! {
            () = look => {}
            () = lists.evict_idle() => {}
        }
    }
}
