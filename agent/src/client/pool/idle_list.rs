//! Idle connections to one service: a shelf for each of the agent's threads, so that a connection serves the thread that
//! opened it and no other, and how long they stay.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::threads;

/// The shelves of one service.
pub(crate) struct IdleLists<T> {
    /// By thread. A shelf's lock is waited for only while [`IdleLists::evict_idle`] looks.
    all: Box<[Mutex<IdleList<T>>]>,
    /// Connections on all of them, and how many may be.
    count: AtomicUsize,
    max: usize,
    /// The first connection on an empty shelf wakes [`IdleLists::evict_idle`].
    filled: Notify,
}

struct IdleList<T> {
    /// The one used last is the last: it is taken first, so that the others may age and go.
    idle: Vec<Idle<T>>,
    /// [`IdleLists::evict_idle`] has a time to wake at.
    watched: bool,
}

struct Idle<T> {
    connection: T,
    expires: Option<Instant>,
}

impl<T> IdleLists<T> {
    /// For that many threads; `most` connections at once.
    pub(crate) fn new(threads: usize, max: usize) -> IdleLists<T> {
        let list = |_| Mutex::new(IdleList { idle: Vec::new(), watched: false });
        let all = (0..threads.max(1)).map(list).collect();
        IdleLists { all, count: AtomicUsize::new(0), max, filled: Notify::new() }
    }

    /// The connection that the calling thread used last.
    pub(crate) fn take(&self) -> Option<T> {
        let now = Instant::now();
        let mut list = threads::own(&self.all).lock();
        loop {
            let Idle { connection, expires } = list.idle.pop()?;
            self.count.fetch_sub(1, Relaxed);
            if expires.is_none_or(|expires| now < expires) {
                return Some(connection);
            }
        }
    }

    /// Keeps a connection of the calling thread for so long, if there is room.
    pub(crate) fn put(&self, connection: T, keep: Option<Duration>) {
        // Counted before it is compared: two threads must not both take the last place.
        if self.count.fetch_add(1, Relaxed) >= self.max {
            self.count.fetch_sub(1, Relaxed);
            return;
        }
        let expires = keep.map(|keep| Instant::now() + keep);
        let mut list = threads::own(&self.all).lock();
        list.idle.push(Idle { connection, expires });
        if !list.watched && expires.is_some() {
            list.watched = true;
            self.filled.notify_one();
        }
    }

    /// Closes all idle connections, of every thread.
    pub(crate) fn clear(&self) {
        for list in &self.all {
            let expired = std::mem::take(&mut list.lock().idle);
            self.count.fetch_sub(expired.len(), Relaxed);
            // Closing is a system call each: not under the lock.
            drop(expired);
        }
    }

    /// Closes connections when their time has come. Never ends.
    pub(crate) async fn evict_idle(&self) {
        loop {
            match self.close_expired() {
                Some(next) => sleep_until(next).await,
                None => self.filled.notified().await,
            }
        }
    }

    /// When to come again: none if no connection has a time to go.
    fn close_expired(&self) -> Option<Instant> {
        let now = Instant::now();
        let of = |list: &Mutex<IdleList<T>>| {
            let mut list = list.lock();
            let expired: Vec<_> =
                list.idle.extract_if(.., |idle| idle.expires.is_some_and(|expires| expires <= now)).collect();
            let next = list.idle.iter().filter_map(|idle| idle.expires).min();
            list.watched = next.is_some();
            drop(list);
            self.count.fetch_sub(expired.len(), Relaxed);
            // Closing is a system call each: not under the lock.
            drop(expired);
            next
        };
        self.all.iter().filter_map(of).min()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::num::NonZero;
    use std::sync::Arc;

    use super::*;
    use crate::threads::Threads;
    use piko_test_support::eventually;

    /// What two threads keep and take. The second is another than the first because a lane is there already.
    #[tokio::test]
    async fn a_connection_serves_the_thread_that_put_it_and_all_count_together() {
        let threads = Threads::start(NonZero::new(2)).unwrap();
        let lists = Arc::new(IdleLists::new(2, 3));
        let (first, second) = (threads.first(), threads.next());
        let on = async |slot: &crate::threads::ThreadSlot, put: usize| {
            let lists = lists.clone();
            let done = slot.run(async move {
                (0..put).for_each(|_| lists.put((), None));
                Ok(lists.take().is_some())
            });
            done.await.unwrap()
        };
        assert!(on(&first, 1).await, "its own comes back");
        assert!(on(&first, 3).await);
        assert!(!on(&second, 0).await, "the other thread's is not taken");
        assert!(on(&second, 1).await, "there is room for one more");
        assert_eq!(lists.count.load(Relaxed), 2);
        assert!(on(&first, 5).await);
        assert_eq!(lists.count.load(Relaxed), 2, "no more than three are kept at once");
        lists.clear();
        assert_eq!(lists.count.load(Relaxed), 0);
        assert!(!on(&first, 0).await);
    }

    #[tokio::test]
    async fn what_has_waited_its_time_is_closed() {
        let lists = IdleLists::new(1, 9);
        let look = async {
            // After `tidy` has found nothing to wait for.
            tokio::task::yield_now().await;
            for millis in [20, 50] {
                lists.put((), Some(Duration::from_millis(millis)));
            }
            lists.put((), None);
            let left = async || (lists.count.load(Relaxed) == 1).then_some(());
            eventually("the two are closed, not the one without a time", left).await;
        };
        tokio::select! {
            () = look => {}
            () = lists.evict_idle() => {}
        }
    }
}
