//! Ring buffer of recorded exchanges, oldest first, with a memory limit.
//!
//! Traffic never waits here: if the ring is locked, the capture is dropped and counted. Readers hold the lock only long
//! enough to copy a list of references.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Notify};

use super::exchange::{CapturedExchange, RequestHead, UsedBytes};
use super::redact::Secrets;
use crate::config::InspectConfig;

/// The maximum number of exchanges. A longer list would be slow to read and of little use.
const MAX_EXCHANGES: usize = 2000;

/// The exchanges of an agent.
pub(crate) struct Ring {
    kept: Mutex<VecDeque<Arc<CapturedExchange>>>,
    used: Arc<UsedBytes>,
    /// The memory limit in bytes.
    limit: usize,
    pub(crate) max_body: usize,
    pub(crate) secrets: Secrets,
    ids: AtomicU64,
    /// The number of exchanges that were not recorded because the ring was locked or full.
    lost: AtomicU64,
    /// A counter that is incremented on every change, for long polling.
    version: AtomicU64,
    changed: Notify,
    /// The lock that serializes queries, since each may copy all recorded data.
    pub(crate) query_lock: Arc<AsyncMutex<()>>,
}

impl Ring {
    pub(crate) fn new(config: &InspectConfig) -> Ring {
        let bytes = |size: u64| usize::try_from(size).unwrap_or(usize::MAX);
        Ring {
            kept: Mutex::default(),
            used: Arc::default(),
            limit: bytes(config.memory.0),
            max_body: bytes(config.max_body.0),
            secrets: Secrets::new(&config.redact, config.show_secrets),
            ids: AtomicU64::new(1),
            lost: AtomicU64::new(0),
            version: AtomicU64::new(1),
            changed: Notify::new(),
            query_lock: Arc::default(),
        }
    }

    /// Records a new request. Returns `None` if the ring is locked or no memory can be freed.
    pub(crate) fn add(
        &self,
        endpoint: &str,
        request_head: RequestHead,
        replay_of: Option<u64>,
    ) -> Option<Arc<CapturedExchange>> {
        let id = self.ids.fetch_add(1, Relaxed);
        let exchange =
            Arc::new(CapturedExchange::new(id, endpoint, request_head, replay_of, self.used.clone()));
        let added = self.kept.try_lock().is_some_and(|mut kept| {
            while kept.len() >= MAX_EXCHANGES || self.used.now() > self.limit {
                match kept.pop_front() {
                    Some(oldest) => oldest.evict(),
                    // Exchanges in flight hold all of the memory.
                    None => return false,
                }
            }
            kept.push_back(exchange.clone());
            true
        });
        if !added {
            self.lost.fetch_add(1, Relaxed);
            return None;
        }
        self.notify_change();
        Some(exchange)
    }

    /// Reserves memory, evicting the oldest exchanges if needed. Returns false if not enough can be freed.
    pub(crate) fn reserve(&self, bytes: usize) -> bool {
        if self.used.add(bytes) <= self.limit {
            return true;
        }
        if let Some(mut kept) = self.kept.try_lock() {
            while let Some(oldest) = kept.pop_front() {
                oldest.evict();
                drop(oldest);
                if self.used.now() <= self.limit {
                    return true;
                }
            }
        }
        self.used.release(bytes);
        false
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.used.release(bytes);
    }

    /// Returns all exchanges, newest first.
    pub(crate) fn all(&self) -> Vec<Arc<CapturedExchange>> {
        self.kept.lock().iter().rev().cloned().collect()
    }

    pub(crate) fn one(&self, id: u64) -> Option<Arc<CapturedExchange>> {
        self.kept.lock().iter().find(|exchange| exchange.id == id).cloned()
    }

    pub(crate) fn clear(&self) {
        // Free the exchanges after releasing the lock.
        let all = std::mem::take(&mut *self.kept.lock());
        for exchange in &all {
            exchange.evict();
        }
        self.notify_change();
    }

    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    pub(crate) fn used(&self) -> usize {
        self.used.now()
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    /// Signals a change. It costs two atomic updates if there are no waiters.
    pub(crate) fn notify_change(&self) {
        self.version.fetch_add(1, Relaxed);
        self.changed.notify_waiters();
    }

    /// Waits until the version differs from `recorded`.
    pub(crate) async fn wait_for_change(&self, recorded: u64) {
        loop {
            // Register before checking, or a change between the check and the wait would be missed.
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.version() != recorded {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::HeaderMap;
    use http::Method;
    use http::uri::PathAndQuery;
    use piko_service::client::body::BodyTap as _;
    use piko_service::relay::Direction;
    use piko_units::ByteSize;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::super::capture::RecordedRequest;
    use super::*;

    fn ring(memory: u64, max_body: u64) -> Arc<Ring> {
        let config = InspectConfig {
            memory: ByteSize(memory),
            max_body: ByteSize(max_body),
            ..InspectConfig::default()
        };
        Arc::new(Ring::new(&config))
    }

    fn request_head(count: usize) -> RequestHead {
        let mut headers = HeaderMap::new();
        for n in 0..count {
            headers.append("x-some", format!("value {n}").parse().unwrap());
        }
        let path = PathAndQuery::from_static("/");
        RequestHead { method: Method::GET, path, host: "a".into(), headers, upgrade: None }
    }

    /// For any interleaving of requests, chunks, responses and ends, the limit holds and all memory is released.
    #[test]
    fn memory_stays_within_the_limit() {
        const LIMIT: u64 = 256 << 10;
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let ring = ring(LIMIT, 32 << 10);
            let mut open: Vec<RecordedRequest> = Vec::new();
            for _ in 0..600 {
                match rng.random_range(0..10) {
                    0..3 => open.extend(RecordedRequest::begin(
                        &ring,
                        "a",
                        request_head(rng.random_range(0..20)),
                        None,
                    )),
                    3..8 if !open.is_empty() => {
                        let one = &open[rng.random_range(0..open.len())];
                        let direction = if rng.random_bool(0.5) { Direction::Up } else { Direction::Down };
                        one.tap(direction).on_data(&vec![7; rng.random_range(0..20_000)]);
                    }
                    8 if !open.is_empty() => {
                        let one = &open[rng.random_range(0..open.len())];
                        one.response_head(
                            http::StatusCode::OK,
                            &request_head(rng.random_range(0..30)).headers,
                        );
                    }
                    9 if !open.is_empty() => drop(open.swap_remove(rng.random_range(0..open.len()))),
                    _ => {}
                }
                // One head may exceed the limit until the next request arrives.
                let above = ring.used().saturating_sub(LIMIT as usize);
                assert!(above < 8 << 10, "seed {seed}: {above} bytes above");
                for exchange in ring.all() {
                    for body in [&exchange.up, &exchange.down] {
                        assert!(body.kept.lock().capacity() <= 32 << 10, "seed {seed}");
                    }
                }
            }
            open.clear();
            ring.clear();
            assert_eq!(ring.used(), 0, "seed {seed}");
        }
    }

    #[test]
    fn a_reader_never_delays_traffic_but_loses_captures() {
        let ring = ring(1 << 20, 1 << 10);
        let recorded = RecordedRequest::begin(&ring, "a", request_head(1), None).unwrap();
        let ring_guard = ring.kept.lock();
        assert!(RecordedRequest::begin(&ring, "a", request_head(1), None).is_none());
        recorded.tap(Direction::Up).on_data(b"goes on");
        drop(ring_guard);
        assert_eq!((ring.lost(), ring.all().len()), (1, 1));
        let exchange = ring.one(1).unwrap();
        assert_eq!(&*exchange.up.kept.lock(), b"goes on");
        let reading = exchange.up.kept.lock();
        recorded.tap(Direction::Up).on_data(b" and on");
        drop(reading);
        recorded.tap(Direction::Up).on_data(b" and on");
        assert_eq!(&*exchange.up.kept.lock(), b"goes on", "recording must stop at a gap");
        assert!(exchange.up.truncated.load(Relaxed));
        assert_eq!(exchange.up.size.load(Relaxed), 21);
    }

    #[test]
    fn evicts_oldest_first() {
        let ring = ring(256 << 10, 64 << 10);
        for _ in 0..8 {
            let recorded = RecordedRequest::begin(&ring, "a", request_head(0), None).unwrap();
            recorded.tap(Direction::Down).on_data(&[1; 60 << 10]);
        }
        let ids: Vec<_> = ring.all().iter().map(|exchange| exchange.id).collect();
        assert_eq!(ids, [8, 7, 6, 5]);
    }
}
