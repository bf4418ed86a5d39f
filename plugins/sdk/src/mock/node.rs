//! A mock node that records a plugin's calls. It is thread-local, so each test has its own.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

thread_local! {
    static NODE: RefCell<Node> = RefCell::default();
}

/// The recorded calls, and the state that plugins can query.
#[derive(Default)]
struct Node {
    logged: Vec<String>,
    counters: HashMap<String, u64>,
    endpoints: BTreeMap<String, u32>,
    entries: HashMap<String, Entry>,
    /// The time since the test started. Only [`pass`] advances it.
    now: Duration,
}

/// A `kv` entry.
struct Entry {
    value: Value,
    expires: Option<Duration>,
}

enum Value {
    Bytes(Vec<u8>),
    Counter(i64),
}

impl Node {
    /// Returns the key's entry, after removing all entries that have expired.
    fn live_entry(&mut self, key: &str) -> Option<&mut Entry> {
        let now = self.now;
        self.entries.retain(|_, entry| entry.expires.is_none_or(|expires| now < expires));
        self.entries.get_mut(key)
    }

    fn expiry(&self, ttl_ms: Option<u64>) -> Option<Duration> {
        ttl_ms.map(|ttl| self.now + Duration::from_millis(ttl))
    }
}

/// Runs `f` on this thread's node.
fn node<T>(f: impl FnOnce(&mut Node) -> T) -> T {
    NODE.with_borrow_mut(f)
}

/// Test helper: sets the endpoints that have upstreams. Each occurrence of a name adds one upstream.
pub fn endpoints(names: &[&str]) {
    node(|node| {
        node.endpoints.clear();
        for name in names {
            *node.endpoints.entry((*name).into()).or_default() += 1;
        }
    });
}

/// Test helper: advances the clock.
pub fn pass(time: Duration) {
    node(|node| node.now += time);
}

/// Test helper: returns the lines logged so far.
pub fn logged() -> Vec<String> {
    node(|node| node.logged.clone())
}

/// Test helper: returns the value of a plugin counter.
pub fn counted(name: &str) -> u64 {
    node(|node| node.counters.get(name).copied().unwrap_or_default())
}

/// The node's log.
pub mod log {
    pub use crate::piko::plugin::log::Level;

    /// Records the line and prints it, so `cargo test` shows it if the test fails.
    pub fn write(level: Level, message: &str) {
        println!("{level:?}: {message}");
        super::node(|node| node.logged.push(message.into()));
    }
}

/// A clock that advances only through [`pass`](super::pass).
pub mod clock {
    /// The start of the wall clock, 2026-01-01 UTC. A fixed start keeps tests deterministic.
    const START_MS: u64 = 1_767_225_600_000;

    /// Returns the milliseconds since 1970-01-01 UTC.
    pub fn wall_ms() -> u64 {
        START_MS + super::node(|node| node.now.as_millis() as u64)
    }

    /// Returns the nanoseconds since an arbitrary origin.
    pub fn monotonic_ns() -> u64 {
        super::node(|node| node.now.as_nanos() as u64)
    }
}

/// Counters in the node's metrics.
pub mod metrics {
    /// Adds to a counter.
    pub fn counter_add(name: &str, delta: u64) {
        super::node(|node| *node.counters.entry(name.into()).or_default() += delta);
    }
}

/// The key-value store. The mock has no size limits.
pub mod kv {
    pub use crate::piko::plugin::kv::KvError;

    use super::{Entry, Value, node};

    /// Returns the stored value, unless it was deleted or has expired.
    pub fn get(key: &str) -> Option<Vec<u8>> {
        node(|node| match &node.live_entry(key)?.value {
            Value::Bytes(bytes) => Some(bytes.clone()),
            Value::Counter(count) => Some(count.to_string().into_bytes()),
        })
    }

    /// Stores a value.
    pub fn set(key: &str, value: &[u8], ttl_ms: Option<u64>) -> Result<(), KvError> {
        node(|node| {
            let entry = Entry { value: Value::Bytes(value.into()), expires: node.expiry(ttl_ms) };
            node.entries.insert(key.into(), entry);
        });
        Ok(())
    }

    /// Deletes a value.
    pub fn delete(key: &str) {
        node(|node| node.entries.remove(key));
    }

    /// Adds `delta` and returns the new value.
    pub fn increment(key: &str, delta: i64, ttl_ms: Option<u64>) -> Result<i64, KvError> {
        node(|node| match node.live_entry(key) {
            None => {
                let entry = Entry { value: Value::Counter(delta), expires: node.expiry(ttl_ms) };
                node.entries.insert(key.into(), entry);
                Ok(delta)
            }
            Some(Entry { value: Value::Counter(count), .. }) => {
                *count = count.saturating_add(delta);
                Ok(*count)
            }
            Some(_) => Err(KvError::NotACounter),
        })
    }
}

/// The cluster's endpoints.
pub mod router {
    /// Returns up to `limit` sorted endpoints that start with `prefix` and have an upstream.
    pub fn endpoints(prefix: &str, limit: u32) -> Vec<String> {
        super::node(|node| {
            let found = node.endpoints.keys().filter(|name| name.starts_with(prefix));
            found.take(limit as usize).cloned().collect()
        })
    }

    /// Returns the number of upstreams of an endpoint.
    pub fn upstreams(endpoint: &str) -> u32 {
        super::node(|node| node.endpoints.get(endpoint).copied().unwrap_or_default())
    }
}
