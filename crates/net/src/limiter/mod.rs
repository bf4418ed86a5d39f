//! Which connections a port may have: so many in all, so many of one address, and a place for a newcomer
//! where others are idle.
//!
//! A port that is full cuts the connections that have been idle longest, not the newcomer: then no number of
//! silent clients keeps a good one out. A connection with a request under way, or one that has proven whose it
//! is, is never cut for another.

mod entry;
mod per_address;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::stats::{Counts, Reason};
pub use entry::ConnState;
use entry::Entry;
use per_address::PerAddress;

/// Locks of the tables, so that workers do not wait for each other.
const SHARDS: usize = 16;
/// Of a full port's places, this part is freed at once: looking for the oldest reads them all.
const EVICTION_DIVISOR: usize = 64;
/// After a search for idle connections that found none, there is none for so long.
const SEARCH_BACKOFF: Duration = Duration::from_millis(100);
/// How long accepting waits for connections that were cut to be gone. One whose thread does not come round may
/// not hold up the port.
const MAX_EVICTION_WAIT: Duration = Duration::from_millis(100);

/// How many connections a port may have.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LimiterConfig {
    /// Connections open at once, of all addresses together.
    pub max: usize,
    /// Of those, one public address's share, from 0 to 1. Loopback and private addresses have no such limit:
    /// behind a balancer on the same network all clients come from one.
    pub address_share: f64,
    /// Beyond `most`, for what must get through: see [`Permit::is_reserve`].
    pub reserve: usize,
}

/// The places of one port.
pub struct Limiter {
    limits: LimiterConfig,
    counts: Arc<Counts>,
    started: Instant,
    open: AtomicUsize,
    next: AtomicU64,
    per_address: PerAddress,
    entries: [Mutex<HashMap<u64, Arc<Entry>>>; SHARDS],
    /// When it is worth while to look for idle connections again, milliseconds after `started`.
    search_at: AtomicU64,
    /// Connections that were cut for another and whose tasks have not ended yet: they hold their places and
    /// descriptors until then.
    closing: AtomicUsize,
    closed: Notify,
}

/// A connection's place, given back when dropped.
pub struct Permit {
    limiter: Arc<Limiter>,
    entry: Arc<Entry>,
    /// The address whose share it counts to. `None` for those without a limit.
    address: Option<IpAddr>,
    reserve: bool,
}

impl Limiter {
    /// A gate with all places free. What it lets in or cuts is counted in `counts`.
    pub fn new(limits: LimiterConfig, counts: Arc<Counts>) -> Arc<Limiter> {
        Arc::new(Limiter {
            per_address: PerAddress::new(limits.max, limits.address_share),
            limits,
            counts,
            started: Instant::now(),
            open: AtomicUsize::new(0),
            next: AtomicU64::new(0),
            entries: Default::default(),
            search_at: AtomicU64::new(0),
            closing: AtomicUsize::new(0),
            closed: Notify::new(),
        })
    }

    /// Connections open now, the reserve and those that are being cut included.
    pub fn open(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// How many were let in, and why others were not.
    pub fn counts(&self) -> &Arc<Counts> {
        &self.counts
    }

    /// Waits until the connections that were cut for newcomers are gone, or few are left. Without it a quick
    /// flood is accepted faster than places come back: nothing is left to cut, and a good client in it is refused.
    pub(crate) async fn wait_for_evictions(&self) {
        if self.open.load(Relaxed) < self.limits.max {
            return;
        }
        let few_are_closing = async {
            loop {
                // Registered before looking: one that leaves in between would go unnoticed, and this wait to its end.
                let closed = self.closed.notified();
                tokio::pin!(closed);
                closed.as_mut().enable();
                if self.closing.load(Acquire) < self.eviction_batch() {
                    return;
                }
                closed.await;
            }
        };
        let _ = timeout(MAX_EVICTION_WAIT, few_are_closing).await;
    }

    /// A place for a client, or why there is none.
    pub(crate) fn enter(self: &Arc<Limiter>, from: SocketAddr) -> Result<Permit, Reason> {
        let address = self.per_address.take(from.ip()).map_err(|()| Reason::AddressShare)?;
        // Counted before it is compared: two that come at once must not both take the last place.
        let taken = self.open.fetch_add(1, Relaxed);
        let mut reserve = false;
        if taken >= self.limits.max {
            // What is cut gives its place back a moment later: until then the newcomer is one too many, and
            // so are a few after it.
            let freed = self.evict() > 0 || taken < self.limits.max + self.eviction_batch();
            reserve = !freed;
            if reserve && taken >= self.limits.max + self.limits.reserve {
                self.open.fetch_sub(1, Relaxed);
                self.per_address.release(address);
                return Err(Reason::Full);
            }
        }
        let id = self.next.fetch_add(1, Relaxed);
        let entry = Arc::new(Entry::new(id, self.now()));
        self.entries[shard(id)].lock().insert(id, entry.clone());
        self.counts.accept();
        Ok(Permit { limiter: self.clone(), entry, address, reserve })
    }

    /// Cuts the connections that have been idle longest, those without a request so far first: a client that was
    /// served keeps its connection in a flood of silent ones. Returns how many.
    pub(crate) fn evict(&self) -> usize {
        let now = self.now();
        if now < self.search_at.load(Relaxed) {
            return 0;
        }
        let mut idle: Vec<((bool, u64), Arc<Entry>)> = Vec::new();
        for entries in &self.entries {
            let entries = entries.lock();
            idle.extend(entries.values().filter_map(|entry| {
                let (state, since) = entry.state();
                let evictable = matches!(state, ConnState::New | ConnState::Idle | ConnState::Head);
                let last = (state == ConnState::Idle, since);
                (evictable && entry.has_task()).then(|| (last, entry.clone()))
            }));
        }
        let wanted = self.eviction_batch().min(idle.len());
        if wanted == 0 {
            self.search_at.store(now + SEARCH_BACKOFF.as_millis() as u64, Relaxed);
            return 0;
        }
        if wanted < idle.len() {
            // Which ones have been idle longest matters, not their order.
            idle.select_nth_unstable_by_key(wanted, |(last, _)| *last);
        }
        idle.truncate(wanted);
        for (_, entry) in &idle {
            self.abort(entry);
            self.counts.record(Reason::Evicted, &"idle for longest when the port was full");
        }
        wanted
    }

    /// Cuts every connection, whatever it does. Returns how many.
    pub(crate) fn abort_all(&self) -> usize {
        // Copied, so that no lock is held while tasks are aborted.
        let all: Vec<_> =
            self.entries.iter().flat_map(|m| m.lock().values().cloned().collect::<Vec<_>>()).collect();
        all.iter().for_each(|entry| self.abort(entry));
        all.len()
    }

    fn abort(&self, entry: &Entry) {
        // Before the abort, so that the place finds `Aborted` when it is dropped, and counts itself out of `leaving`.
        // If that happens before the next line, the count is wrong for a moment and right again after it.
        if !entry.mark_aborted(self.now()) {
            self.closing.fetch_add(1, Release);
        }
        entry.abort();
    }

    fn eviction_batch(&self) -> usize {
        self.limits.max / EVICTION_DIVISOR + 1
    }

    /// Milliseconds after its start.
    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX >> 3)
    }
}

impl Permit {
    /// Is it one of the reserve, given out when the port was full and nobody idle? Only what must get
    /// through is to be served then.
    pub fn is_reserve(&self) -> bool {
        self.reserve
    }

    /// The port's counts, for what happens to the connection later.
    pub fn counts(&self) -> &Arc<Counts> {
        self.limiter.counts()
    }

    /// A second hold on the standing, for the code that sees requests begin and end.
    pub fn watch(&self) -> StateHandle {
        StateHandle { limiter: self.limiter.clone(), entry: self.entry.clone() }
    }

    /// Says what the connection does from now on, like [`StateHandle::set`].
    pub fn set(&self, state: ConnState) {
        self.entry.set(state, self.limiter.now());
    }

    /// What the connection is doing, and since when.
    pub fn state(&self) -> (ConnState, Instant) {
        let (state, since) = self.entry.state();
        (state, self.limiter.started + Duration::from_millis(since))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Permit { limiter, entry, address, .. } = self;
        limiter.entries[shard(entry.id)].lock().remove(&entry.id);
        limiter.per_address.release(*address);
        limiter.open.fetch_sub(1, Relaxed);
        // Marked, so that a cut at this very moment is not counted for ever.
        if entry.mark_aborted(limiter.now()) {
            limiter.closing.fetch_sub(1, Release);
            limiter.closed.notify_waiters();
        }
        limiter.counts.leave();
    }
}

/// A hold on a connection's standing.
#[derive(Clone)]
pub struct StateHandle {
    limiter: Arc<Limiter>,
    entry: Arc<Entry>,
}

impl StateHandle {
    /// Says what the connection does from now on. One that was cut stays cut.
    pub fn set(&self, state: ConnState) {
        self.entry.set(state, self.limiter.now());
    }

    /// Tells the gate of the task that a connection begins with, by which it can be cut.
    pub(crate) fn set_initial_task(&self, task: AbortHandle) {
        self.entry.set_initial_task(task);
    }

    /// Tells the gate that another task serves the connection from now on, such as the tunnel behind an upgrade.
    pub fn set_task(&self, task: AbortHandle) {
        self.entry.set_task(task);
    }
}

fn shard(id: u64) -> usize {
    (id % SHARDS as u64) as usize
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn limiter(max: usize, reserve: usize) -> Arc<Limiter> {
        let limits = LimiterConfig { max, address_share: 0.25, reserve };
        Limiter::new(limits, Arc::new(Counts::new("test")))
    }

    fn from(address: &str) -> SocketAddr {
        SocketAddr::new(address.parse().unwrap(), 4000)
    }

    /// A place whose connection never ends by itself; its task drops the place when it is cut.
    fn served(limiter: &Arc<Limiter>, state: ConnState) -> tokio::task::JoinHandle<()> {
        let permit = limiter.enter(from("127.0.0.1")).unwrap();
        permit.set(state);
        let watch = permit.watch();
        let task = tokio::spawn(async move {
            let _permit = permit;
            std::future::pending::<()>().await;
        });
        watch.set_initial_task(task.abort_handle());
        task
    }

    async fn was_aborted(task: tokio::task::JoinHandle<()>) -> bool {
        let ended = tokio::time::timeout(Duration::from_secs(60), task).await;
        ended.is_ok_and(|ended| ended.is_err_and(|e| e.is_cancelled()))
    }

    #[test]
    fn only_public_addresses_are_limited() {
        let limiter = limiter(40, 0);
        let of_one: Vec<_> = (0..40).map_while(|_| limiter.enter(from("198.51.100.7")).ok()).collect();
        assert_eq!(of_one.len(), 10, "a quarter");
        assert_eq!(limiter.enter(from("::ffff:198.51.100.7")).err(), Some(Reason::AddressShare));
        let other = limiter.enter(from("198.51.100.8")).unwrap();
        let private: Vec<_> = (0..40).map_while(|_| limiter.enter(from("10.1.2.3")).ok()).collect();
        assert!(private.len() >= 29, "the rest of the port");
        drop((of_one, other, private));
        assert_eq!(limiter.open(), 0);
        assert!(limiter.per_address.is_empty(), "nothing is kept of who left");
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_port_evicts_the_longest_idle_connection() {
        let limiter = limiter(3, 0);
        let busy = served(&limiter, ConnState::Busy);
        tokio::time::advance(Duration::from_secs(1)).await;
        let oldest = served(&limiter, ConnState::New);
        tokio::time::advance(Duration::from_secs(1)).await;
        let younger = served(&limiter, ConnState::Idle);
        tokio::time::advance(Duration::from_secs(1)).await;
        let newcomer = served(&limiter, ConnState::New);
        assert!(was_aborted(oldest).await);
        assert!(!busy.is_finished() && !younger.is_finished() && !newcomer.is_finished());
        assert_eq!((limiter.open(), limiter.counts().of(Reason::Evicted)), (3, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn unused_connections_are_evicted_before_keep_alive_ones() {
        let limiter = limiter(2, 0);
        let served_before = served(&limiter, ConnState::Idle);
        tokio::time::advance(Duration::from_secs(9)).await;
        let silent = served(&limiter, ConnState::New);
        let newcomer = served(&limiter, ConnState::New);
        assert!(was_aborted(silent).await);
        assert!(!served_before.is_finished() && !newcomer.is_finished());
    }

    /// Accepting once ran ahead of the cuts: then a flood found nothing left to cut, and a good client in it
    /// was refused for 100 ms.
    #[tokio::test]
    async fn a_fast_flood_waits_for_evictions_and_is_never_rejected() {
        let limiter = limiter(64, 0);
        let mut flood = Vec::new();
        for _ in 0..400 {
            limiter.wait_for_evictions().await;
            flood.push(served(&limiter, ConnState::New));
            assert!(limiter.open() <= 64 + limiter.eviction_batch(), "{} are open", limiter.open());
        }
        assert_eq!(limiter.counts().of(Reason::Full), 0);
        flood.iter().for_each(tokio::task::JoinHandle::abort);
        for task in flood {
            let _ = task.await;
        }
        assert_eq!(
            (limiter.open(), limiter.closing.load(Relaxed)),
            (0, 0),
            "all are gone, and none is counted as going"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_reserve_is_left_when_all_connections_are_busy() {
        let limiter = limiter(2, 3);
        let _busy = [
            served(&limiter, ConnState::Busy),
            served(&limiter, ConnState::Busy),
            served(&limiter, ConnState::Busy),
        ];
        let reserve: Vec<_> = (0..9).map_while(|_| limiter.enter(from("127.0.0.1")).ok()).collect();
        assert_eq!(reserve.len(), 2);
        assert!(reserve.iter().all(Permit::is_reserve));
        assert_eq!(limiter.enter(from("127.0.0.1")).err(), Some(Reason::Full));
    }

    #[tokio::test]
    async fn a_task_registered_after_an_abort_is_aborted() {
        let limiter = limiter(2, 0);
        let permit = limiter.enter(from("127.0.0.1")).unwrap();
        assert_eq!(limiter.abort_all(), 1);
        permit.set(ConnState::Busy);
        for register in [StateHandle::set_initial_task, StateHandle::set_task] {
            let task = tokio::spawn(std::future::pending::<()>());
            register(&permit.watch(), task.abort_handle());
            assert!(task.await.unwrap_err().is_cancelled());
        }
    }

    #[tokio::test]
    async fn abort_targets_the_task_that_took_over() {
        let limiter = limiter(2, 0);
        let permit = limiter.enter(from("127.0.0.1")).unwrap();
        let [first, second] = [(); 2].map(|()| tokio::spawn(std::future::pending::<()>()));
        // The port may tell of the first task only after that has handed the connection on.
        permit.watch().set_task(second.abort_handle());
        permit.watch().set_initial_task(first.abort_handle());
        limiter.abort_all();
        assert!(second.await.unwrap_err().is_cancelled());
    }
}
