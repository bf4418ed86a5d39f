//! Connection limiter of a port: a total limit, a per-address limit, and eviction of idle connections.
//!
//! A full port evicts its longest-idle connections instead of rejecting the new one, so silent clients cannot lock out
//! legitimate ones. A connection that is serving a request or has authenticated is never evicted.
//!
//! Start at [`Limiter::enter`]. `entry` holds the record of one connection, and `per_address` the counts by address.

mod entry;
mod per_address;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::stats::{Counts, Reason};
pub use entry::ConnState;
use entry::Entry;
use per_address::PerAddress;

/// Number of table shards, to reduce lock contention between workers.
const SHARDS: usize = 16;
/// A full port evicts one in this many connections per batch, because finding the oldest scans them all.
const EVICTION_DIVISOR: usize = 64;
/// Up to one in this many connections may wait for a request before they count as a flood.
const SILENT_DIVISOR: usize = 8;
/// Delay before searching again after a search found no idle connection.
const SEARCH_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum time that accepting waits for evicted connections to close, so a stalled thread cannot block the port.
const MAX_EVICTION_WAIT: Duration = Duration::from_millis(100);

/// Connection limits of a port.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LimiterConfig {
    /// Maximum concurrent connections from all addresses.
    pub max: usize,
    /// Fraction of `max` that one public address may use, from 0 to 1. Loopback and private addresses are exempt, since
    /// all clients behind a load balancer on the same network share one address.
    pub address_share: f64,
    /// Extra connections beyond `max`, for essential requests. See [`Permit::is_reserve`].
    pub reserve: usize,
}

/// What a full port does with a new connection, before it turns to the reserve.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenFull {
    /// It evicts idle connections, and may briefly exceed its limit while they close.
    Evict,
    /// It makes no room, so the limit is exact.
    Reject,
}

/// Issues the connection permits of one port.
pub struct Limiter {
    max: AtomicUsize,
    reserve: usize,
    /// The permits that this port shares with others. See [`Limiter::within`].
    budget: Option<Arc<Semaphore>>,
    when_full: WhenFull,
    counts: Arc<Counts>,
    started: Instant,
    open: AtomicUsize,
    next_id: AtomicU64,
    per_address: PerAddress,
    entries: [Mutex<HashMap<u64, Arc<Entry>>>; SHARDS],
    /// Earliest time of the next search for idle connections, in milliseconds since `started`.
    search_at: AtomicU64,
    /// Aborted connections whose tasks have not ended yet. They still hold their permits and file descriptors.
    closing: AtomicUsize,
    /// Notified whenever an aborted connection has closed.
    closed: Notify,
}

/// A connection's slot in the limiter, released on drop.
pub struct Permit {
    limiter: Arc<Limiter>,
    entry: Arc<Entry>,
    /// The key for the per-address limit, or `None` if the address is exempt.
    address: Option<IpAddr>,
    reserve: bool,
}

impl Limiter {
    /// Creates an empty limiter that records admissions and evictions in `counts`.
    pub fn new(limits: LimiterConfig, counts: Arc<Counts>) -> Arc<Limiter> {
        Limiter::build(limits, WhenFull::Evict, None, counts)
    }

    /// Creates a limiter for connections that are never idle. It admits none beyond `max` and the reserve, and does not
    /// evict to make room.
    pub fn exact(limits: LimiterConfig, counts: Arc<Counts>) -> Arc<Limiter> {
        Limiter::build(limits, WhenFull::Reject, None, counts)
    }

    /// Creates an [exact](Limiter::exact) limiter whose connections each also take a permit of `budget`, which several
    /// ports share.
    pub fn within(budget: Arc<Semaphore>, limits: LimiterConfig, counts: Arc<Counts>) -> Arc<Limiter> {
        Limiter::build(limits, WhenFull::Reject, Some(budget), counts)
    }

    fn build(
        limits: LimiterConfig,
        when_full: WhenFull,
        budget: Option<Arc<Semaphore>>,
        counts: Arc<Counts>,
    ) -> Arc<Limiter> {
        Arc::new(Limiter {
            per_address: PerAddress::new(limits.address_share),
            max: AtomicUsize::new(limits.max),
            reserve: limits.reserve,
            budget,
            when_full,
            counts,
            started: Instant::now(),
            open: AtomicUsize::new(0),
            next_id: AtomicU64::new(0),
            entries: Default::default(),
            search_at: AtomicU64::new(0),
            closing: AtomicUsize::new(0),
            closed: Notify::new(),
        })
    }

    /// Changes [`LimiterConfig::max`]. Connections beyond it stay open.
    pub fn set_max(&self, max: usize) {
        self.max.store(max, Relaxed);
    }

    fn max(&self) -> usize {
        self.max.load(Relaxed)
    }

    /// The number of open connections, including reserve connections and those being evicted.
    pub fn open(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// The port's connection counters.
    pub fn counts(&self) -> &Arc<Counts> {
        &self.counts
    }

    /// The key under which connections from `address` share a limit, or `None` if it is exempt.
    pub(crate) fn address_key(address: IpAddr) -> Option<IpAddr> {
        per_address::limit_key(address)
    }

    /// Waits until most evicted connections have closed. Otherwise a fast flood is accepted faster than permits are
    /// released, nothing is left to evict, and legitimate clients are rejected.
    pub(crate) async fn wait_for_evictions(&self) {
        if self.open.load(Relaxed) < self.max() {
            return;
        }
        let few_are_closing = async {
            loop {
                // Register before checking, or a close in between would be missed and the wait would time out.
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

    /// Acquires a permit for a client.
    ///
    /// # Errors
    /// Returns the reason for rejecting it.
    pub fn enter(self: &Arc<Limiter>, from: SocketAddr) -> Result<Permit, Reason> {
        let address = self.per_address.take(from.ip(), self.max()).map_err(|()| Reason::AddressShare)?;

        // Increment before comparing, so that two concurrent callers cannot both take the last permit.
        let taken = self.open.fetch_add(1, Relaxed);
        let reserve = taken >= self.max() && !self.make_room(taken);
        let is_reserve_exhausted = reserve && taken >= self.max() + self.reserve;
        if is_reserve_exhausted || !self.take_from_budget() {
            self.open.fetch_sub(1, Relaxed);
            self.per_address.release(address);
            return Err(Reason::Full);
        }

        let id = self.next_id.fetch_add(1, Relaxed);
        let entry = Arc::new(Entry::new(id, self.now()));
        self.entries[shard(id)].lock().insert(id, entry.clone());
        self.counts.accept();
        Ok(Permit { limiter: self.clone(), entry, address, reserve })
    }

    /// Tries to make room on a full port that has `taken` other connections. Returns whether one more may enter.
    ///
    /// Evicted connections release their permits shortly afterward. Until then, the limit may be exceeded by a few.
    fn make_room(&self, taken: usize) -> bool {
        if self.when_full == WhenFull::Reject {
            return false;
        }
        let evicted = self.evict();
        evicted > 0 || taken < self.max() + self.eviction_batch()
    }

    /// Takes a permit of the shared budget, if the port has one. Returns false if the budget is exhausted.
    fn take_from_budget(&self) -> bool {
        let Some(budget) = &self.budget else { return true };
        let Ok(permit) = budget.try_acquire() else { return false };
        // Dropping the connection's `Permit` adds it back.
        permit.forget();
        true
    }

    /// Evicts a batch of the longest-idle connections and returns their number. Closing ones go first. In a flood, those
    /// that have not sent a complete request are next, so that keep-alive connections survive it. Otherwise they go
    /// last, or one tenant's keep-alive connections would displace another's handshakes.
    pub(crate) fn evict(&self) -> usize {
        let now = self.now();
        if now < self.search_at.load(Relaxed) {
            return 0;
        }

        let mut idle = self.evictable();
        let wanted = self.eviction_batch().min(idle.len());
        if wanted == 0 {
            self.search_at.store(now + SEARCH_BACKOFF.as_millis() as u64, Relaxed);
            return 0;
        }

        if wanted < idle.len() {
            let is_silent = |state: ConnState| matches!(state, ConnState::New | ConnState::Head);
            let silent = idle.iter().filter(|(state, ..)| is_silent(*state)).count();
            let is_flood = silent > self.max() / SILENT_DIVISOR;
            // A partial sort is enough, since the order within the batch does not matter.
            idle.select_nth_unstable_by_key(wanted, |&(state, since, _)| {
                (state != ConnState::Closing, is_silent(state) != is_flood, since)
            });
        }

        idle.truncate(wanted);
        for (.., entry) in &idle {
            self.abort(entry);
            self.counts.record(Reason::Evicted, &"longest idle connection on a full port");
        }
        wanted
    }

    /// Returns the connections that may be evicted, each with its state and the time when that was set.
    fn evictable(&self) -> Vec<(ConnState, u64, Arc<Entry>)> {
        let mut evictable = Vec::new();
        for entries in &self.entries {
            for entry in entries.lock().values() {
                let (state, since) = entry.state();
                if !matches!(state, ConnState::Busy | ConnState::Aborted) && entry.has_task() {
                    evictable.push((state, since, entry.clone()));
                }
            }
        }
        evictable
    }

    /// Aborts every connection, whatever its state, and returns their number.
    pub(crate) fn abort_all(&self) -> usize {
        self.abort_matching(|_| true)
    }

    /// Aborts the connections that have been in one of these states for at least `duration`.
    pub(crate) fn abort_lasting(&self, states: &[ConnState], duration: Duration) {
        let now = self.now();
        self.abort_matching(|entry| {
            let (state, since) = entry.state();
            states.contains(&state) && Duration::from_millis(now.saturating_sub(since)) >= duration
        });
    }

    fn abort_matching(&self, is_match: impl Fn(&Entry) -> bool) -> usize {
        // The entries are copied, so that no lock is held while tasks are aborted.
        let mut matching = Vec::new();
        for entries in &self.entries {
            matching.extend(entries.lock().values().filter(|entry| is_match(entry)).cloned());
        }
        for entry in &matching {
            self.abort(entry);
        }
        matching.len()
    }

    fn abort(&self, entry: &Entry) {
        // Mark before aborting, so that the permit sees `Aborted` on drop and decrements `closing`. If the drop comes
        // before the increment below, the count is only briefly wrong.
        let was_aborted = entry.mark_aborted(self.now());
        if !was_aborted {
            self.closing.fetch_add(1, Release);
        }
        entry.abort();
    }

    fn eviction_batch(&self) -> usize {
        self.max() / EVICTION_DIVISOR + 1
    }

    /// Milliseconds since the limiter started.
    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX >> 3)
    }
}

impl Permit {
    /// Whether this permit came from the reserve, because the port was full and no connection was idle. Such a
    /// connection should serve only essential requests.
    pub fn is_reserve(&self) -> bool {
        self.reserve
    }

    /// The port's connection counters.
    pub fn counts(&self) -> &Arc<Counts> {
        self.limiter.counts()
    }

    /// The [`Limiter::address_key`] that this permit counts against, or `None` if no per-address limit applies.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns a handle for updating the connection's state as requests start and end.
    pub fn watch(&self) -> StateHandle {
        StateHandle { limiter: self.limiter.clone(), entry: self.entry.clone() }
    }

    /// Sets the connection's state, like [`StateHandle::set`].
    pub fn set(&self, state: ConnState) {
        self.entry.set(state, self.limiter.now());
    }

    /// Returns the connection's state and the time it was set.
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
        entry.guard.lock().take();
        limiter.open.fetch_sub(1, Relaxed);
        if let Some(budget) = &limiter.budget {
            budget.add_permits(1);
        }
        // Mark the entry, so that a concurrent abort does not leave `closing` incremented forever.
        let was_aborted = entry.mark_aborted(limiter.now());
        if was_aborted {
            limiter.closing.fetch_sub(1, Release);
            limiter.closed.notify_waiters();
        }
        limiter.counts.leave();
    }
}

/// A cloneable handle for updating a connection's state.
#[derive(Clone)]
pub struct StateHandle {
    limiter: Arc<Limiter>,
    entry: Arc<Entry>,
}

impl StateHandle {
    /// The port's connection limit.
    pub fn max_connections(&self) -> usize {
        self.limiter.max()
    }

    /// Keeps `guard` until the connection closes, whichever task serves it then.
    pub fn hold(&self, guard: impl Send + 'static) {
        *self.entry.guard.lock() = Some(Box::new(guard));
    }

    /// Sets the connection's state, unless it has been aborted.
    pub fn set(&self, state: ConnState) {
        self.entry.set(state, self.limiter.now());
    }

    /// Registers the connection's first task, so that the limiter can abort it.
    pub(crate) fn set_initial_task(&self, task: AbortHandle) {
        self.entry.set_initial_task(task);
    }

    /// Registers the task that takes over the connection, such as a tunnel after an upgrade.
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

    /// Spawns a task that holds a permit until it is aborted.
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

    #[tokio::test]
    async fn exact_limiter_admits_nothing_beyond_max() {
        let limits = LimiterConfig { max: 2, address_share: 1.0, reserve: 0 };
        let limiter = Limiter::exact(limits, Arc::new(Counts::new("test")));
        let _idle = served(&limiter, ConnState::Idle);
        let second = limiter.enter(from("127.0.0.1")).unwrap();
        assert_eq!(limiter.enter(from("127.0.0.1")).err(), Some(Reason::Full));
        drop(second);
        assert!(limiter.enter(from("127.0.0.1")).is_ok());
    }

    #[test]
    fn ports_share_a_budget() {
        let budget = Arc::new(Semaphore::new(3));
        let limits = LimiterConfig { max: 2, address_share: 1.0, reserve: 0 };
        let [one, other] =
            [(); 2].map(|()| Limiter::within(budget.clone(), limits, Arc::new(Counts::new("test"))));
        let fill = |limiter: &Arc<Limiter>| {
            std::iter::from_fn(|| limiter.enter(from("::1")).ok()).collect::<Vec<_>>()
        };
        let first = fill(&one);
        let second = fill(&other);
        assert_eq!((first.len(), second.len(), other.open()), (2, 1, 1));
        drop((first, second));
        assert_eq!(budget.available_permits(), 3);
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
        assert!(limiter.per_address.is_empty(), "closed connections leave no entry");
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

    #[tokio::test(start_paused = true)]
    async fn a_handshake_outlasts_closing_and_keep_alive_connections() {
        let limiter = limiter(8, 0);
        let new = served(&limiter, ConnState::New);
        let mut busy: Vec<_> = (0..5).map(|_| served(&limiter, ConnState::Busy)).collect();
        let [idle, closing] = [ConnState::Idle, ConnState::Closing].map(|state| served(&limiter, state));
        for evicted in [closing, idle] {
            busy.push(served(&limiter, ConnState::Busy));
            assert!(was_aborted(evicted).await);
        }
        assert!(!new.is_finished());
    }

    /// If accepting outruns evictions, a flood leaves nothing to evict and legitimate clients are rejected for 100 ms.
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
        for task in &flood {
            task.abort();
        }
        for task in flood {
            let _ = task.await;
        }
        assert_eq!(
            (limiter.open(), limiter.closing.load(Relaxed)),
            (0, 0),
            "none is open or counted as closing"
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
        // The port may register the first task after that task has already handed the connection over.
        permit.watch().set_task(second.abort_handle());
        permit.watch().set_initial_task(first.abort_handle());
        limiter.abort_all();
        assert!(second.await.unwrap_err().is_cancelled());
    }
}
