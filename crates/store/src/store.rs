//! The store's operations.

use std::time::Duration;

use redis::{Cmd, cmd};

use crate::config::{OnError, StoreConfig};
use crate::connection::{Connection, StoreError};

/// Longest expiry in milliseconds, about 300 years. Redis rejects one that overflows its clock.
const MAX_TTL_MS: u128 = 10_000_000_000_000;

/// Adds to a counter, and sets the expiry only of a new one. Returns text, because Lua numbers are doubles.
const INCREMENT: &str = "local new = redis.call('EXISTS', KEYS[1]) == 0
redis.call('INCRBY', KEYS[1], ARGV[1])
if new and ARGV[2] ~= '0' then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return redis.call('GET', KEYS[1])";

/// A configured store.
pub struct Store {
    pub(crate) config: StoreConfig,
    pub(crate) connection: Connection,
}

impl Store {
    /// Whether callers should fall back to the node's memory while the store is unavailable.
    pub fn fails_open(&self) -> bool {
        self.config.on_error == OnError::Allow
    }

    /// Reads a value.
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.connection.query(&self.keyed(cmd("GET"), key)).await
    }

    /// Writes a value, unless `if_absent` is set and the key exists. Returns whether it was written.
    pub async fn set(
        &self,
        key: &str,
        value: &[u8],
        ttl: Option<Duration>,
        if_absent: bool,
    ) -> Result<bool, StoreError> {
        let mut set = self.keyed(cmd("SET"), key);
        set.arg(value).arg(if_absent.then_some("NX")).arg(ttl.map(|ttl| ("PX", millis(ttl))));
        Ok(self.connection.query::<Option<String>>(&set).await?.is_some())
    }

    /// Removes a key, if it exists.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.connection.query(&self.keyed(cmd("DEL"), key)).await
    }

    /// Adds to a counter and returns its new value. `ttl` applies only to a new counter.
    pub async fn increment(&self, key: &str, delta: i64, ttl: Option<Duration>) -> Result<i64, StoreError> {
        self.connection.query(self.script(INCREMENT, key).arg(delta).arg(ttl.map_or(0, millis))).await
    }

    fn script(&self, source: &str, key: &str) -> Cmd {
        let mut eval = cmd("EVAL");
        eval.arg(source).arg(1);
        self.keyed(eval, key)
    }

    fn keyed(&self, mut command: Cmd, key: &str) -> Cmd {
        command.arg(format!("{}:{key}", self.config.prefix));
        command
    }
}

fn millis(ttl: Duration) -> u64 {
    ttl.as_millis().clamp(1, MAX_TTL_MS) as u64
}
