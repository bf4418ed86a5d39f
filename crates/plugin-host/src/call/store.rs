//! Per-instance store data: shared plugin state, the current request or response, and resource limits.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use prometheus::IntGauge;
use wasmtime::ResourceLimiter;

use crate::call::subject::Subject;
use crate::call::wait::{LimitExceeded, WaitLimits, Waits};
use crate::call::wasi_state::WasiState;
use crate::config::KvScope;
use crate::contract::overlay::HOSTCALL_OVERHEAD;
use crate::cpu::clock::CallClock;
use crate::grants::Grants;
use crate::limits::{MAX_CORE_INSTANCES, MAX_TABLE};
use crate::node::shared::Shared;

/// The data in the store of one instance.
pub(crate) struct State {
    pub(crate) shared: Arc<Shared>,
    pub(crate) grants: Arc<Grants>,
    pub(crate) wait_limits: Arc<WaitLimits>,
    /// Maximum size of a body that the plugin generates.
    pub(crate) max_output: usize,
    pub(crate) kv: KvScope,
    pub(crate) limiter: Limiter,
    pub(crate) clock: CallClock,
    pub(crate) subject: Subject,
    pub(crate) waits: Waits,
    pub(crate) wasi: WasiState,
}

impl State {
    /// Suspends the running call. Returns at once in `init`, which must not wait.
    pub(crate) async fn sleep_for(&mut self, duration: Duration) -> Result<(), LimitExceeded> {
        if self.subject.hook.is_none() {
            return Ok(());
        }
        self.waits.sleep(&self.wait_limits, &self.shared, &mut self.clock, duration).await
    }

    /// Removes the secrets and the token from text that the running call has written.
    pub(crate) fn redact<'a>(&self, text: &'a str) -> Cow<'a, str> {
        self.grants.redact(text, self.subject.request.as_deref())
    }

    /// Returns the maximum bytes that the plugin may pass to the host at once. The limit is checked before anything is
    /// copied.
    pub(crate) fn max_hostcall_bytes(&self) -> usize {
        self.limiter.max.min(self.max_output + HOSTCALL_OVERHEAD)
    }
}

/// Limits and tracks the memory of one instance.
pub(crate) struct Limiter {
    pub(crate) max: usize,
    pub(crate) used: usize,
    /// The memory that the instance used when `init` returned.
    initial: usize,
    /// Whether the instance has been refused more memory.
    pub(crate) refused: bool,
    memory: IntGauge,
    instances: IntGauge,
}

impl Limiter {
    pub(crate) fn new(max: usize, shared: &Shared) -> Self {
        shared.instances.inc();
        Limiter {
            max,
            used: 0,
            initial: 0,
            refused: false,
            memory: shared.memory.clone(),
            instances: shared.instances.clone(),
        }
    }

    /// Records that `init` has returned, which sets the baseline for [`Limiter::is_near_limit`].
    pub(crate) fn initialized(&mut self) {
        self.initial = self.used;
        self.refused = false;
    }

    /// Whether the next call might run out of memory because of earlier ones. Linear memory never shrinks.
    pub(crate) fn is_near_limit(&self) -> bool {
        self.refused || self.max - self.used < (self.max - self.initial) / 4
    }
}

impl Drop for Limiter {
    fn drop(&mut self) {
        self.memory.sub(self.used as i64);
        self.instances.dec();
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(&mut self, now: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        let more = desired.saturating_sub(now);
        if self.used + more > self.max {
            self.refused = true;
            return Ok(false);
        }
        self.used += more;
        self.memory.add(more as i64);
        Ok(true)
    }

    fn table_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        Ok(desired <= MAX_TABLE)
    }

    fn instances(&self) -> usize {
        MAX_CORE_INSTANCES
    }

    fn tables(&self) -> usize {
        2 * MAX_CORE_INSTANCES
    }

    fn memories(&self) -> usize {
        MAX_CORE_INSTANCES
    }
}
