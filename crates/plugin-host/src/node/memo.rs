//! The `cache` interface: a bounded map that evicts entries which were not used recently.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

/// Maximum keys of one generation.
const MAX_KEYS: usize = 32_768;
/// Maximum key length in bytes.
const MAX_KEY: usize = 1 << 10;

/// A plugin's cache. Two generations approximate LRU: when the young one is full it replaces the old one, and a hit in
/// the old one moves the entry back to the young one.
#[derive(Default)]
pub(crate) struct Memo(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    young: HashMap<String, Entry>,
    old: HashMap<String, Entry>,
    /// Bytes written to `young`. Replaced entries still count.
    bytes: usize,
    /// The size limit of both generations together.
    max_bytes: usize,
}

#[derive(Clone)]
struct Entry {
    value: Bytes,
    expires: Duration,
}

impl Memo {
    pub(crate) fn new(max_bytes: usize) -> Memo {
        Memo(Mutex::new(Generations { max_bytes, ..Generations::default() }))
    }

    pub(crate) fn get(&self, key: &str, now: Duration) -> Option<Bytes> {
        let mut generations = self.0.lock();
        if let Some(entry) = generations.young.get(key) {
            return (now < entry.expires).then(|| entry.value.clone());
        }
        let (key, entry) = generations.old.remove_entry(key)?;
        if now >= entry.expires {
            return None;
        }
        generations.insert(key, entry.clone());
        Some(entry.value)
    }

    /// Stores a value. It is silently ignored if the key is too long, or the value exceeds a sixteenth of the cache.
    pub(crate) fn set(&self, key: String, value: Bytes, expires: Duration) {
        let mut generations = self.0.lock();
        if key.len() <= MAX_KEY && value.len() <= generations.max_bytes / 16 {
            generations.old.remove(&key);
            generations.insert(key, Entry { value, expires });
        }
    }

    pub(crate) fn delete(&self, key: &str) {
        let mut generations = self.0.lock();
        generations.young.remove(key);
        generations.old.remove(key);
    }
}

impl Generations {
    fn insert(&mut self, key: String, entry: Entry) {
        let size = key.len() + entry.value.len();
        if self.young.len() >= MAX_KEYS || self.bytes + size > self.max_bytes / 2 {
            self.old = std::mem::take(&mut self.young);
            self.bytes = 0;
        }
        self.bytes += size;
        self.young.insert(key, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_keys_evicts_only_unused_entries() {
        let memo = Memo::new(16 << 20);
        let now = Duration::ZERO;
        let later = Duration::from_secs(1);
        memo.set("hot".into(), "1".into(), later);
        memo.set("cold".into(), "2".into(), later);
        for n in 0..3 * MAX_KEYS {
            memo.set(n.to_string(), Bytes::new(), later);
            assert_eq!(memo.get("hot", now), Some("1".into()));
        }
        assert_eq!(memo.get("cold", now), None);
        assert_eq!(memo.get("hot", later), None, "expired");
        let generations = memo.0.lock();
        assert!(generations.young.len() + generations.old.len() <= 2 * MAX_KEYS);
    }
}
