//! The store's operations.

use std::collections::HashMap;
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

/// The generic cell rate algorithm, in microseconds on the server's clock, so that the nodes' clocks need not agree.
/// The key holds the theoretical arrival time. Returns the time to wait, or 0 if the request was counted.
const RATE_LIMIT: &str = "local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local arrival = math.max(tonumber(redis.call('GET', KEYS[1])) or 0, now) + ARGV[1]
local wait = arrival - now - ARGV[1] * ARGV[2]
if wait > 0 then return wait end
local ttl = math.ceil((arrival - now) / 1000) + 1
redis.call('SET', KEYS[1], string.format('%.0f', arrival), 'PX', string.format('%.0f', ttl))
return 0";

/// Changes a hash if the field `ARGV[1]` has the value `ARGV[2]`. Pairs of field and value follow. An empty value stands
/// for a missing field.
const UPDATE_HASH: &str = "if (redis.call('HGET', KEYS[1], ARGV[1]) or '') ~= ARGV[2] then return 0 end
for i = 3, #ARGV, 2 do
  if ARGV[i + 1] == '' then redis.call('HDEL', KEYS[1], ARGV[i]) else redis.call('HSET', KEYS[1], ARGV[i], ARGV[i + 1]) end
end
return 1";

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

    /// Counts a request against a limit of one per `interval`, with up to `burst` at once. If the limit is exceeded,
    /// counts nothing and returns the time until a request is allowed.
    pub async fn rate_limit(
        &self,
        key: &str,
        interval: Duration,
        burst: u64,
    ) -> Result<Option<Duration>, StoreError> {
        let micros = interval.as_nanos().div_ceil(1000) as u64;
        let wait: u64 = self.connection.query(self.script(RATE_LIMIT, key).arg(micros).arg(burst)).await?;
        Ok((wait > 0).then_some(Duration::from_micros(wait)))
    }

    /// Reads some fields of a hash.
    pub async fn hash_fields(&self, key: &str, fields: &[&str]) -> Result<Vec<Option<String>>, StoreError> {
        self.connection.query(self.keyed(cmd("HMGET"), key).arg(fields)).await
    }

    /// Reads a whole hash.
    pub async fn hash(&self, key: &str) -> Result<HashMap<String, String>, StoreError> {
        self.connection.query(&self.keyed(cmd("HGETALL"), key)).await
    }

    /// Sets fields of a hash, provided that one field has the `expected` value. An empty value stands for a missing
    /// field. Returns whether it had.
    pub async fn update_hash(
        &self,
        key: &str,
        expected: (&str, &str),
        fields: &[(&str, String)],
    ) -> Result<bool, StoreError> {
        self.connection.query(self.script(UPDATE_HASH, key).arg(expected).arg(fields)).await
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
