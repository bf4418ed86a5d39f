//! State shared by all versions of a plugin: key-value store, metrics and cluster access.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Histogram, IntCounter, IntGauge};
use smol_str::SmolStr;

use crate::directory::Directory;
use crate::kv::Kv;
use crate::log_limit::LogLimiter;
use crate::metrics::Metrics;

/// Maximum custom counters per plugin.
const MAX_COUNTERS: usize = 64;
/// Maximum counter name length in bytes.
const MAX_COUNTER_NAME: usize = 64;

/// The cause of a failed call. Labels `piko_plugin_failures_total`.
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
    /// Not called: the circuit breaker is open.
    Open,
    /// Not called: the plugin is still loading in the background.
    Loading,
}

impl Cause {
    pub(crate) const ALL: [Cause; 8] = [
        Cause::Trap,
        Cause::Deadline,
        Cause::Memory,
        Cause::Busy,
        Cause::Init,
        Cause::Invalid,
        Cause::Open,
        Cause::Loading,
    ];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Cause::Trap => "trap",
            Cause::Deadline => "deadline",
            Cause::Memory => "memory",
            Cause::Busy => "busy",
            Cause::Init => "init",
            Cause::Invalid => "invalid",
            Cause::Open => "open",
            Cause::Loading => "loading",
        }
    }
}

/// The hook being called, for metrics.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hook {
    Request,
    Response,
}

/// State shared by all versions of the plugin with this name.
pub(crate) struct Shared {
    pub(crate) name: SmolStr,
    pub(crate) kv: Kv,
    pub(crate) directory: Arc<dyn Directory>,
    pub(crate) instances: IntGauge,
    pub(crate) memory: IntGauge,
    pub(crate) denials: IntCounter,
    pub(crate) log_limiter: LogLimiter,
    calls: [(IntCounter, Histogram); 2],
    failures: [IntCounter; Cause::ALL.len()],
    counters: Mutex<HashMap<String, IntCounter>>,
    metrics: Arc<Metrics>,
}

impl Shared {
    pub(crate) fn new(name: &str, directory: Arc<dyn Directory>, metrics: Arc<Metrics>) -> Self {
        let calls = ["request", "response"].map(|hook| {
            (metrics.calls.with_label_values(&[name, hook]), metrics.latency.with_label_values(&[name, hook]))
        });
        Shared {
            name: name.into(),
            kv: Kv::default(),
            directory,
            instances: metrics.instances.with_label_values(&[name]),
            memory: metrics.memory.with_label_values(&[name]),
            denials: metrics.denials.with_label_values(&[name]),
            log_limiter: LogLimiter::new(metrics.dropped_lines.with_label_values(&[name])),
            calls,
            failures: Cause::ALL.map(|cause| metrics.failures.with_label_values(&[name, cause.as_str()])),
            counters: Mutex::default(),
            metrics,
        }
    }

    pub(crate) fn called(&self, hook: Hook, took: Duration) {
        let (count, latency) = &self.calls[hook as usize];
        count.inc();
        latency.observe(took.as_secs_f64());
    }

    pub(crate) fn failed(&self, cause: Cause) {
        self.failures[cause as usize].inc();
    }

    pub(crate) fn reloaded(&self, result: &str) {
        self.metrics.reloads.with_label_values(&[self.name.as_str(), result]).inc();
    }

    /// Calls of both hooks since the node started, failed ones included.
    pub(crate) fn total_calls(&self) -> u64 {
        self.calls.iter().map(|(count, _)| count.get()).sum()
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
            return counter.inc_by(delta);
        }
        let named = !name.is_empty() && name.len() <= MAX_COUNTER_NAME && name.chars().all(is_name_char);
        if named && counters.len() < MAX_COUNTERS {
            let counter = self.metrics.counters.with_label_values(&[self.name.as_str(), name]);
            counter.inc_by(delta);
            counters.insert(name.to_owned(), counter);
        }
    }
}
