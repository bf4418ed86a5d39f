//! Bounded key-value store with expiry, shared by a plugin's instances.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::contract::bindings::api::kv::KvError;
use crate::node::time::Clock;

/// Maximum keys per plugin.
const MAX_KEYS: usize = 65_536;
/// Maximum total size of keys and values in bytes.
const MAX_BYTES: usize = 16 << 20;
/// Maximum key length in bytes.
pub(crate) const MAX_KEY: usize = 1 << 10;
/// Maximum value size in bytes.
pub(crate) const MAX_VALUE: usize = 64 << 10;
/// Minimum interval between sweeps of a full store. A sweep takes one to two milliseconds.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Approximate per-entry overhead in bytes.
const OVERHEAD: usize = 64;

/// What a write does if its key already has a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfPresent {
    Replace,
    Keep,
}

/// One plugin's store. It belongs to the plugin's name, so it survives reloads.
#[derive(Default)]
pub(crate) struct Kv {
    clock: Arc<Clock>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    entries: HashMap<String, Entry>,
    bytes: usize,
    /// Insertions until the next sweep for expired entries.
    until_sweep: usize,
    /// The time of the last sweep.
    swept: Option<Duration>,
}

struct Entry {
    value: Value,
    expires: Option<Duration>,
}

enum Value {
    Bytes(Vec<u8>),
    Counter(i64),
}

impl Kv {
    pub(crate) fn new(clock: Arc<Clock>) -> Kv {
        Kv { clock, inner: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<Vec<u8>> {
        let inner = self.inner.lock();
        let entry = inner.entries.get(key).filter(|entry| entry.is_live(self.clock.monotonic()))?;
        Some(match &entry.value {
            Value::Bytes(bytes) => bytes.clone(),
            Value::Counter(n) => n.to_string().into_bytes(),
        })
    }

    /// Stores a value, and returns whether it was written.
    pub(crate) fn set(
        &self,
        key: String,
        value: Vec<u8>,
        ttl_ms: Option<u64>,
        if_present: IfPresent,
    ) -> Result<bool, KvError> {
        if key.len() > MAX_KEY || value.len() > MAX_VALUE {
            return Err(KvError::TooLarge);
        }
        let now = self.clock.monotonic();
        let mut inner = self.inner.lock();
        if if_present == IfPresent::Keep && inner.entries.get(&key).is_some_and(|entry| entry.is_live(now)) {
            return Ok(false);
        }
        let entry = Entry { value: Value::Bytes(value), expires: expiry(now, ttl_ms) };
        inner.insert(key, entry, now)?;
        Ok(true)
    }

    pub(crate) fn delete(&self, key: &str) {
        self.inner.lock().remove(key);
    }

    /// Adds `delta` to a counter and returns its new value. `ttl_ms` applies only if this creates the counter.
    pub(crate) fn increment(&self, key: String, delta: i64, ttl_ms: Option<u64>) -> Result<i64, KvError> {
        if key.len() > MAX_KEY {
            return Err(KvError::TooLarge);
        }
        let now = self.clock.monotonic();
        let mut inner = self.inner.lock();
        match inner.entries.get_mut(&key).filter(|entry| entry.is_live(now)) {
            Some(Entry { value: Value::Counter(n), .. }) => {
                // Keep the original expiry, so a per-minute counter ends with its minute.
                *n = n.saturating_add(delta);
                Ok(*n)
            }
            Some(_) => Err(KvError::NotACounter),
            None => {
                let entry = Entry { value: Value::Counter(delta), expires: expiry(now, ttl_ms) };
                inner.insert(key, entry, now)?;
                Ok(delta)
            }
        }
    }
}

impl Inner {
    /// Inserts an entry. If it does not fit, the old value is kept.
    fn insert(&mut self, key: String, entry: Entry, now: Duration) -> Result<(), KvError> {
        self.until_sweep = self.until_sweep.saturating_sub(1);
        let size = size(&key, &entry);
        let may_sweep = self.swept.is_none_or(|at| now.saturating_sub(at) >= SWEEP_INTERVAL);
        if self.until_sweep == 0 || (may_sweep && self.total_with(&key, size).is_none()) {
            self.sweep(now);
        }
        self.bytes = self.total_with(&key, size).ok_or(KvError::Full)?;
        self.entries.insert(key, entry);
        Ok(())
    }

    /// The total size after storing `size` bytes under `key`. Returns `None` if that exceeds a limit.
    fn total_with(&self, key: &str, size: usize) -> Option<usize> {
        let (old_count, old_size) = self.entries.get(key).map_or((0, 0), |old| (1, self::size(key, old)));
        let bytes = self.bytes - old_size + size;
        (self.entries.len() - old_count < MAX_KEYS && bytes <= MAX_BYTES).then_some(bytes)
    }

    fn remove(&mut self, key: &str) {
        if let Some(old) = self.entries.remove(key) {
            self.bytes -= size(key, &old);
        }
    }

    /// Removes expired entries. This scans the whole map, so callers amortize it.
    fn sweep(&mut self, now: Duration) {
        self.entries.retain(|_, entry| entry.is_live(now));
        self.bytes = self.entries.iter().map(|(key, entry)| size(key, entry)).sum();
        self.until_sweep = 1024 + self.entries.len() / 8;
        self.swept = Some(now);
    }
}

impl Entry {
    fn is_live(&self, now: Duration) -> bool {
        self.expires.is_none_or(|at| now < at)
    }
}

fn expiry(now: Duration, ttl_ms: Option<u64>) -> Option<Duration> {
    // An expiry that overflows means never.
    ttl_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)))
}

fn size(key: &str, entry: &Entry) -> usize {
    let value = match &entry.value {
        Value::Bytes(bytes) => bytes.len(),
        Value::Counter(_) => size_of::<i64>(),
    };
    OVERHEAD + key.len() + value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn increment_keeps_the_original_ttl() {
        let kv = Kv::default();
        assert_eq!(kv.increment("a".into(), 2, Some(1000)), Ok(2));
        tokio::time::advance(Duration::from_millis(900)).await;
        assert_eq!(kv.increment("a".into(), 3, Some(1000)), Ok(5));
        assert_eq!(kv.get("a").as_deref(), Some(&b"5"[..]));
        tokio::time::advance(Duration::from_millis(100)).await;
        assert_eq!(kv.get("a"), None);
        assert_eq!(kv.increment("a".into(), 1, None), Ok(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_store_refuses_and_expired_entries_make_room() {
        let kv = Kv::default();
        for n in 0..MAX_KEYS {
            kv.increment(n.to_string(), 1, Some(1000)).expect("room");
        }
        assert_eq!(kv.increment("one more".into(), 1, None), Err(KvError::Full));
        assert_eq!(kv.increment("7".into(), 1, None), Ok(2), "existing counters still increment");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(kv.increment("one more".into(), 1, None), Ok(1), "expired entries were removed");
    }

    #[test]
    fn sizes_are_bounded_and_accounted() {
        let kv = Kv::default();
        assert_eq!(
            kv.set("k".into(), vec![0; MAX_VALUE + 1], None, IfPresent::Replace),
            Err(KvError::TooLarge)
        );
        for _ in 0..1000 {
            kv.set("k".into(), vec![0; MAX_VALUE], None, IfPresent::Replace).expect("replaces");
        }
        assert_eq!(kv.increment("k".into(), 1, None), Err(KvError::NotACounter));
        kv.delete("k");
        assert_eq!((kv.get("k"), kv.inner.lock().bytes), (None, 0));
    }
}
