//! The node's small services: log, clock, random, metrics, router, secrets, files and cache.

use std::time::Duration;

use rand::Rng as _;
use tracing::{Level, debug, enabled, error, info, warn};

use crate::call::store::State;
use crate::call::wait::LimitExceeded;
use crate::contract::bindings::api::{cache, clock, files, log, metrics, random, router, secrets};
use crate::node::directory::UpstreamIds;
use crate::node::log_limit::truncate;

/// Maximum endpoints or agents returned by one query.
const MAX_LISTED: usize = 1000;
/// Maximum random bytes per call.
const MAX_RANDOM: u32 = 64 << 10;
/// Maximum bytes per file read.
const MAX_READ: u32 = 1 << 20;

impl log::Host for State {
    fn write(&mut self, level: log::Level, message: String) {
        let plugin = self.shared.name.as_str();
        // Lines below the log level do not count against the plugin's rate limit.
        macro_rules! line {
            ($level:ident, $write:ident) => {
                if enabled!(Level::$level) && self.shared.may_log() {
                    $write!(plugin, "{}", truncate(&self.redact(&message)));
                }
            };
        }
        match level {
            // A node has no level below `debug`.
            log::Level::Trace | log::Level::Debug => line!(DEBUG, debug),
            log::Level::Info => line!(INFO, info),
            log::Level::Warn => line!(WARN, warn),
            log::Level::Error => line!(ERROR, error),
        }
    }
}

impl clock::Host for State {
    fn wall_ms(&mut self) -> u64 {
        self.shared.env.clock.wall().as_millis() as u64
    }

    fn monotonic_ns(&mut self) -> u64 {
        self.shared.env.clock.monotonic().as_nanos() as u64
    }

    async fn sleep(&mut self, ms: u64) -> wasmtime::Result<()> {
        Ok(self.sleep_for(Duration::from_millis(ms)).await?)
    }
}

impl random::Host for State {
    fn bytes(&mut self, len: u32) -> Vec<u8> {
        let mut bytes = vec![0; len.min(MAX_RANDOM) as usize];
        // `rand::rng` is a CSPRNG that the operating system seeds.
        rand::rng().fill_bytes(&mut bytes);
        bytes
    }
}

impl metrics::Host for State {
    fn counter_add(&mut self, name: String, delta: u64) {
        self.shared.count(&name, delta);
    }
}

impl router::Host for State {
    fn endpoints(&mut self, prefix: String, limit: u32) -> Vec<String> {
        self.shared.env.directory.endpoints(&prefix, MAX_LISTED.min(limit as usize))
    }

    fn upstreams(&mut self, endpoint: String) -> u32 {
        self.endpoint_of(&endpoint).map_or(0, |endpoint| self.shared.env.directory.upstreams(&endpoint))
    }

    async fn upstream_ids(&mut self, endpoint: String) -> wasmtime::Result<Vec<String>> {
        let Some(endpoint) = self.endpoint_of(&endpoint) else { return Ok(Vec::new()) };
        let mut ids = match self.shared.env.directory.upstream_ids(&endpoint) {
            UpstreamIds::Known(ids) => ids,
            // `init` must not wait.
            UpstreamIds::Queried(_) if self.subject.hook.is_none() => Vec::new(),
            UpstreamIds::Queried(query) => {
                let ids = self.waits.wait(&self.wait_limits, &self.shared, &mut self.clock, query).await;
                ids.ok_or(LimitExceeded::Waiting)?
            }
        };
        ids.truncate(MAX_LISTED);
        Ok(ids)
    }
}

impl secrets::Host for State {
    fn get(&mut self, name: String) -> Option<Vec<u8>> {
        Some(self.grants.secrets.get(&name)?.to_vec())
    }
}

impl files::Host for State {
    fn size(&mut self, name: String) -> Option<u64> {
        Some(self.grants.files.get(&name)?.len() as u64)
    }

    fn read(&mut self, name: String, offset: u64, len: u32) -> Option<Vec<u8>> {
        let file = self.grants.files.get(&name)?;
        let rest = usize::try_from(offset).ok().and_then(|offset| file.get(offset..)).unwrap_or_default();
        let len = rest.len().min(len.min(MAX_READ) as usize);
        Some(rest[..len].to_vec())
    }
}

impl cache::Host for State {
    fn get(&mut self, key: String) -> Option<Vec<u8>> {
        let lookup = || Some(self.grants.cache.get(&key, self.shared.env.clock.monotonic())?.to_vec());
        let value = lookup();
        if value.is_some() || self.grants.backends.is_empty() {
            return value;
        }
        self.waits.flights.get_or_insert_default().record_miss(&self.grants.flights);
        // Another call may have stored the value and ended before the miss was recorded.
        lookup()
    }

    fn set(&mut self, key: String, value: Vec<u8>, ttl_ms: u64) {
        self.subject.seen.stored = true;
        let expires = self.shared.env.clock.monotonic().saturating_add(Duration::from_millis(ttl_ms));
        self.grants.cache.set(key, value.into(), expires);
    }

    fn delete(&mut self, key: String) {
        self.grants.cache.delete(&key);
    }
}
