//! The `kv` and `counters` interfaces, on the shared store if there is one and otherwise in memory.

use std::sync::Arc;
use std::time::Duration;

use piko_store::{Store, StoreError};
use wasmtime::format_err;

use crate::call::store::State;
use crate::config::KvScope;
use crate::contract::bindings::api::counters::{self, Count};
use crate::contract::bindings::api::kv::{self, KvError};
use crate::node::kv::{IfPresent, MAX_KEY, MAX_VALUE};

type KvResult<T> = wasmtime::Result<Result<T, KvError>>;

impl State {
    /// Runs an operation on the shared store. Returns `None` if the node's memory should be used instead.
    async fn on_store<T, F>(
        &mut self,
        key: &str,
        operation: impl FnOnce(Arc<Store>, String) -> F,
    ) -> wasmtime::Result<Option<Result<T, KvError>>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        if self.kv != KvScope::Shared {
            return Ok(None);
        }
        let Some(store) = self.shared.env.store.as_ref().and_then(|store| store.current()) else {
            return Ok(None);
        };

        if self.subject.hook.is_none() {
            return Err(format_err!("used the shared store; use on-tick to prepare data"));
        }
        self.waits.count_store_operation()?;
        if key.len() > MAX_KEY {
            return Ok(Some(Err(KvError::TooLarge)));
        }

        // A plugin's name has no colon, so it cannot reach another plugin's keys.
        let operation = Box::pin(operation(store.clone(), format!("plugin:{}:{key}", self.shared.name)));
        let result = self.waits.wait(&self.wait_limits, &self.shared, &mut self.clock, operation).await;
        Ok(match result {
            Some(Ok(value)) => Some(Ok(value)),
            Some(Err(StoreError::NotACounter)) => Some(Err(KvError::NotACounter)),
            // The store has failed, or too many calls are waiting.
            _ if store.fails_open() => None,
            _ => {
                self.waits.dependency_failed = true;
                Some(Err(KvError::Unavailable))
            }
        })
    }

    /// Stores a value, and returns whether it was written.
    async fn write(
        &mut self,
        key: String,
        value: Vec<u8>,
        ttl_ms: Option<u64>,
        if_present: IfPresent,
    ) -> KvResult<bool> {
        if value.len() > MAX_VALUE {
            return Ok(Err(KvError::TooLarge));
        }

        let set = |store: Arc<Store>, key: String| {
            let value = value.clone();
            let if_absent = if_present == IfPresent::Keep;
            async move { store.set(&key, &value, ttl_ms.map(Duration::from_millis), if_absent).await }
        };
        let shared = self.on_store(&key, set).await?;
        match shared {
            Some(result) => Ok(result),
            None => Ok(self.shared.kv.set(key, value, ttl_ms, if_present)),
        }
    }
}

impl kv::Host for State {
    async fn get(&mut self, key: String) -> KvResult<Option<Vec<u8>>> {
        let shared = self.on_store(&key, |store, key| async move { store.get(&key).await }).await?;
        Ok(shared.unwrap_or_else(|| Ok(self.shared.kv.get(&key))))
    }

    async fn set(&mut self, key: String, value: Vec<u8>, ttl_ms: Option<u64>) -> KvResult<()> {
        self.subject.seen.stored = true;
        Ok(self.write(key, value, ttl_ms, IfPresent::Replace).await?.map(drop))
    }

    async fn set_if_absent(&mut self, key: String, value: Vec<u8>, ttl_ms: Option<u64>) -> KvResult<bool> {
        self.write(key, value, ttl_ms, IfPresent::Keep).await
    }

    async fn delete(&mut self, key: String) -> KvResult<()> {
        self.shared.kv.delete(&key);
        let shared = self.on_store(&key, |store, key| async move { store.delete(&key).await }).await?;
        Ok(shared.unwrap_or(Ok(())))
    }

    async fn increment(&mut self, key: String, delta: i64, ttl_ms: Option<u64>) -> KvResult<i64> {
        let ttl = ttl_ms.map(Duration::from_millis);
        let shared = self.on_store(&key, |store, key| async move { store.increment(&key, delta, ttl).await });
        match shared.await? {
            Some(result) => Ok(result),
            None => Ok(self.shared.kv.increment(key, delta, ttl_ms)),
        }
    }
}

impl counters::Host for State {
    async fn add(&mut self, key: String, delta: u64, window_ms: u64) -> KvResult<Count> {
        /// The time for which a counter outlives its window, for nodes whose clocks are behind.
        const CLOCK_SKEW_MS: u64 = 1000;

        let now = self.shared.env.clock.wall().as_millis() as u64;
        let window_ms = window_ms.max(1);
        let reset_ms = window_ms - now % window_ms;
        let key = format!("{key}@{window_ms}:{}", now / window_ms);

        let delta = i64::try_from(delta).unwrap_or(i64::MAX);
        let ttl_ms = reset_ms.saturating_add(CLOCK_SKEW_MS);
        let value = kv::Host::increment(self, key, delta, Some(ttl_ms)).await?;
        Ok(value.map(|value| Count { value: value.max(0) as u64, reset_ms }))
    }
}
