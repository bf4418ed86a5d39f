//! State shared by all versions of a plugin: key-value store, metrics and cluster access.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Histogram, IntCounter, IntGauge};
use smol_str::SmolStr;

use crate::contract::hooks::Hook;
use crate::node::environment::Environment;
use crate::node::kv::Kv;
use crate::node::log_limit::LogLimiter;

/// Maximum custom counters per plugin.
const MAX_COUNTERS: usize = 64;
/// Maximum counter name length in bytes.
const MAX_COUNTER_NAME: usize = 64;

/// The cause of a failed call, which labels `piko_plugin_failures_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The guest trapped: a panic, `unreachable` or a stack overflow.
    Trap,
    /// The call used more CPU time than `timeout`.
    Deadline,
    /// The instance exceeded `memory`.
    Memory,
    /// No instance became available in time.
    Busy,
    /// Instantiation or `init` failed.
    Init,
    /// The plugin returned an invalid response.
    Invalid,
    /// The hook returned an error.
    Error,
    /// The hook returned an error after a backend or the store failed.
    Backend,
    /// The call sent too many backend requests or store operations, or slept for too long.
    Limit,
    /// The hook was not called, because the circuit breaker is open for the client and its queue is full.
    Open,
    /// The hook was not called, because the plugin is still loading in the background.
    Loading,
}

impl Cause {
    pub(crate) const ALL: [Cause; 11] = [
        Cause::Trap,
        Cause::Deadline,
        Cause::Memory,
        Cause::Busy,
        Cause::Init,
        Cause::Invalid,
        Cause::Error,
        Cause::Backend,
        Cause::Limit,
        Cause::Open,
        Cause::Loading,
    ];

    /// Whether a failure with this cause costs the plugin its instance.
    pub(crate) fn costs_instance(self) -> bool {
        matches!(
            self,
            Cause::Trap | Cause::Deadline | Cause::Memory | Cause::Init | Cause::Invalid | Cause::Limit
        )
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Cause::Trap => "trap",
            Cause::Deadline => "deadline",
            Cause::Memory => "memory",
            Cause::Busy => "busy",
            Cause::Init => "init",
            Cause::Invalid => "invalid",
            Cause::Error => "error",
            Cause::Backend => "backend",
            Cause::Limit => "limit",
            Cause::Open => "open",
            Cause::Loading => "loading",
        }
    }
}

/// State shared by all versions of the plugin with this name.
pub(crate) struct Shared {
    pub(crate) name: SmolStr,
    pub(crate) kv: Kv,
    pub(crate) env: Arc<Environment>,
    /// The lock that keeps calls of `on-tick` from overlapping, even those of different versions.
    pub(crate) tick_lock: tokio::sync::Mutex<()>,
    pub(crate) waiting: IntGauge,
    pub(crate) instances: IntGauge,
    pub(crate) memory: IntGauge,
    pub(crate) denials: IntCounter,
    pub(crate) log_limiter: LogLimiter,
    /// The smallest `timeout` that would have allowed the calls so far, in microseconds.
    pub(crate) needed_timeout_us: AtomicU64,
    calls: [OnceLock<(IntCounter, Histogram)>; Hook::COUNT],
    failures: [IntCounter; Cause::ALL.len()],
    counters: Mutex<HashMap<String, IntCounter>>,
}

impl Shared {
    pub(crate) fn new(name: &str, env: Arc<Environment>) -> Self {
        let metrics = &env.metrics;
        let shared = Shared {
            name: name.into(),
            kv: Kv::new(env.clock.clone()),
            tick_lock: tokio::sync::Mutex::default(),
            waiting: metrics.waiting.with_label_values(&[name]),
            instances: metrics.instances.with_label_values(&[name]),
            memory: metrics.memory.with_label_values(&[name]),
            denials: metrics.denials.with_label_values(&[name]),
            log_limiter: LogLimiter::new(metrics.dropped_lines.with_label_values(&[name])),
            needed_timeout_us: AtomicU64::new(0),
            calls: Default::default(),
            failures: Cause::ALL.map(|cause| metrics.failures.with_label_values(&[name, cause.as_str()])),
            counters: Mutex::default(),
            env,
        };
        // These series exist from the start. Those of other hooks appear with their first call.
        shared.calls(Hook::Request);
        shared.calls(Hook::Response);
        shared
    }

    /// The call counter and the latency histogram of a hook, which are created on first use.
    fn calls(&self, hook: Hook) -> &(IntCounter, Histogram) {
        let metrics = &self.env.metrics;
        let labels = || [self.name.as_str(), hook.label()];
        self.calls[hook as usize].get_or_init(|| {
            (metrics.calls.with_label_values(&labels()), metrics.latency.with_label_values(&labels()))
        })
    }

    /// Counts a backend request without recording a latency.
    pub(crate) fn count_fetch(&self, backend: &str, result: &str) {
        self.env.metrics.fetches.with_label_values(&[self.name.as_str(), backend, result]).inc();
    }

    /// Counts a backend request that was sent, and records its latency.
    pub(crate) fn fetched(&self, backend: &str, result: &str, took: Duration) {
        self.count_fetch(backend, result);
        self.env
            .metrics
            .fetch_latency
            .with_label_values(&[self.name.as_str(), backend])
            .observe(took.as_secs_f64());
    }

    pub(crate) fn called(&self, hook: Hook, took: Duration) {
        let (count, latency) = self.calls(hook);
        count.inc();
        latency.observe(took.as_secs_f64());
    }

    pub(crate) fn failed(&self, cause: Cause) {
        self.failures[cause as usize].inc();
    }

    pub(crate) fn reloaded(&self, result: &str) {
        self.env.metrics.reloads.with_label_values(&[self.name.as_str(), result]).inc();
    }

    /// Calls of all hooks since the node started, failed ones included.
    pub(crate) fn total_calls(&self) -> u64 {
        self.calls.iter().filter_map(OnceLock::get).map(|(count, _)| count.get()).sum()
    }

    /// Nonzero failure counts by cause.
    pub(crate) fn failure_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = Cause::ALL.iter().zip(&self.failures);
        all.map(|(cause, count)| (cause.as_str(), count.get())).filter(|(_, count)| *count > 0)
    }

    /// Whether the rate limit allows another log line from or about the plugin.
    pub(crate) fn may_log(&self) -> bool {
        self.log_limiter.may_log(&self.name)
    }

    /// Increments a custom counter. Invalid names, and new names above the limit, are ignored.
    pub(crate) fn count(&self, name: &str, delta: u64) {
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let mut counters = self.counters.lock();
        if let Some(counter) = counters.get(name) {
            counter.inc_by(delta);
            return;
        }
        let is_valid_name =
            !name.is_empty() && name.len() <= MAX_COUNTER_NAME && name.chars().all(is_name_char);
        if is_valid_name && counters.len() < MAX_COUNTERS {
            let counter = self.env.metrics.counters.with_label_values(&[self.name.as_str(), name]);
            counter.inc_by(delta);
            counters.insert(name.to_owned(), counter);
        }
    }
}
