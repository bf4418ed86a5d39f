//! Connection pools that are created on demand, and dropped once they are unused.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use piko_service::client::pool::Pool;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The interval between evictions. One timer for all pools is cheaper than a task for each.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);

/// A bounded set of connection pools, one for each key in use.
pub(crate) struct PoolMap<K> {
    /// The maximum number of pools that are kept. Further keys get a new connection for each request.
    max: usize,
    pools: Mutex<HashMap<K, Arc<Pool>>>,
    /// The signal that wakes the eviction task when the first pool is added.
    filled: Notify,
}

impl<K: Hash + Eq> PoolMap<K> {
    pub(crate) fn new(max: usize) -> PoolMap<K> {
        PoolMap { max, pools: Mutex::default(), filled: Notify::new() }
    }

    pub(crate) fn get_or_create(&self, key: K, create: impl FnOnce() -> Pool) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(&key) {
            return pool.clone();
        }
        let pool = Arc::new(create());
        if pools.is_empty() {
            self.filled.notify_one();
        }
        if pools.len() < self.max {
            pools.insert(key, pool.clone());
        }
        pool
    }

    /// Closes expired connections, and drops the pools that are no longer used. Never returns.
    pub(crate) async fn evict_idle(&self) {
        loop {
            if self.pools.lock().is_empty() {
                self.filled.notified().await;
            }
            sleep(EVICTION_INTERVAL).await;
            self.pools.lock().retain(|_, pool| pool.close_expired() || Arc::strong_count(pool) > 1);
        }
    }
}
