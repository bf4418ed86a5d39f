//! Calls that wait for a backend, the store or a timer, and instances that wait for the next chunk of a body.
//!
//! A waiting call keeps its instance, but gives up its `max_instances` permit for one of `max_waiting`, so a slow
//! backend does not block the plugin's other calls. The wait is not charged to the call's CPU timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use prometheus::IntGauge;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::AbortOnDropHandle;

use crate::config::PluginConfig;
use crate::cpu::clock::CallClock;
use crate::cpu::threads;
use crate::grants::coalesce::CallFlights;
use crate::isolation::fairness::{Client, FairLimit, FairPermit};
use crate::isolation::stalled::{Buffers, EvictFrom};
use crate::limits::MAX_STORE_OPERATIONS;
use crate::node::shared::Shared;

/// The shortest sleep that waits. Shorter ones return at once, because language runtimes use them to yield.
const MIN_SLEEP: Duration = Duration::from_millis(1);
/// Maximum transforms that one call may evict to get a permit.
const MAX_EVICTIONS: usize = 32;

/// The error that aborts a call which waits too much.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error("sent more than max_fetches ({0}) backend requests in one call")]
    Fetches(u32),
    #[error("made more than {MAX_STORE_OPERATIONS} store operations in one call")]
    StoreOperations,
    #[error("would sleep for more than max_sleep ({0:?}) in one call")]
    Sleep(Duration),
    #[error("cannot wait, because max_waiting calls are waiting")]
    Waiting,
}

/// The limits on the waits of one plugin version.
pub(crate) struct WaitLimits {
    max_fetches: u32,
    max_sleep: Duration,
    waiting: Arc<FairLimit>,
    /// The limit on backend requests that no call waits for.
    pub(crate) detached: Arc<FairLimit>,
    /// The linear memory of all instances that wait, in bytes.
    memory: Arc<AtomicUsize>,
    max_memory: usize,
    pub(crate) buffers: Arc<Buffers>,
}

/// The waits of one call.
#[derive(Default)]
pub(crate) struct Waits {
    pub(crate) client: Client,
    /// The instance's linear memory, as of the start or the end of the call.
    pub(crate) memory: usize,
    fetches: u32,
    store_operations: u32,
    slept: Duration,
    /// The permits to run, which the call holds until its first wait.
    running: Option<Running>,
    /// The permit to wait. It is held from the first wait to the end of the call, or of the body that the instance
    /// transforms.
    permit: Option<Box<Permit>>,
    /// Whether a backend or the store has failed, which then likely explains an error from the hook.
    pub(crate) dependency_failed: bool,
    /// The call's part in coalesced backend requests. It is boxed because most calls need none.
    pub(crate) flights: Option<Box<CallFlights>>,
}

/// The permits of a running call.
pub(crate) struct Running {
    /// One of the plugin's `max_instances`.
    pub(crate) _instance: OwnedSemaphorePermit,
    /// The permit of the additional queue that a large call or a half-open probe passes.
    pub(crate) _class: Option<OwnedSemaphorePermit>,
}

/// The permit of a waiting instance, which counts toward the limits of both the plugin and the node.
struct Permit {
    _plugin: FairPermit,
    _node: FairPermit,
    gauge: IntGauge,
    /// The linear memory of all instances of this version that wait.
    total_memory: Arc<AtomicUsize>,
    /// This instance's part of `total_memory`.
    own_memory: usize,
}

impl WaitLimits {
    pub(crate) fn new(config: &PluginConfig) -> WaitLimits {
        let max_memory = config.max_waiting_memory.0 as usize;
        WaitLimits {
            max_fetches: config.max_fetches,
            max_sleep: config.max_sleep.into(),
            waiting: FairLimit::new(config.max_waiting),
            detached: FairLimit::new(config.max_waiting),
            memory: Arc::default(),
            max_memory,
            buffers: Buffers::new(max_memory / 4),
        }
    }
}

impl Waits {
    /// Starts a call. A pinned instance keeps its permit.
    pub(crate) fn start(&mut self, running: Running, client: Client) {
        *self = Waits { client, running: Some(running), permit: self.permit.take(), ..Waits::default() };
    }

    /// Exchanges the permit to run for one to wait. Returns `false` if too many calls are waiting.
    pub(crate) fn pin(&mut self, limits: &WaitLimits, shared: &Shared) -> bool {
        if self.permit.is_none() {
            self.permit = Permit::acquire(limits, shared, self.client).map(Box::new);
        }
        let Some(permit) = &mut self.permit else { return false };
        permit.set_memory(self.memory);
        self.running = None;
        true
    }

    pub(crate) fn count_fetch(&mut self, limits: &WaitLimits) -> Result<(), LimitExceeded> {
        self.fetches += 1;
        if self.fetches > limits.max_fetches {
            Err(LimitExceeded::Fetches(limits.max_fetches))
        } else {
            Ok(())
        }
    }

    pub(crate) fn count_store_operation(&mut self) -> Result<(), LimitExceeded> {
        self.store_operations += 1;
        if self.store_operations > MAX_STORE_OPERATIONS {
            Err(LimitExceeded::StoreOperations)
        } else {
            Ok(())
        }
    }

    /// Suspends the call. If a test has stopped the plugins' clock, moves that clock forward instead.
    pub(crate) async fn sleep(
        &mut self,
        limits: &WaitLimits,
        shared: &Shared,
        clock: &mut CallClock,
        duration: Duration,
    ) -> Result<(), LimitExceeded> {
        self.slept = self.slept.saturating_add(duration);
        if self.slept > limits.max_sleep {
            return Err(LimitExceeded::Sleep(limits.max_sleep));
        }

        let is_clock_stopped = shared.env.clock.advance(duration);
        if is_clock_stopped || duration < MIN_SLEEP {
            return Ok(());
        }
        // The block defers creating the timer until it runs on a runtime that has a timer driver.
        let sleep = async move { tokio::time::sleep(duration).await };
        self.wait(limits, shared, clock, sleep).await.ok_or(LimitExceeded::Waiting)
    }

    /// Waits for `io`. Returns `None` at once if too many calls are waiting.
    pub(crate) async fn wait<T: Send + 'static>(
        &mut self,
        limits: &WaitLimits,
        shared: &Shared,
        clock: &mut CallClock,
        io: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if !self.pin(limits, shared) {
            return None;
        }

        let paused = clock.pause();
        // `io` runs in a task, because the pages that it would touch on the instance's stack would stay resident. The
        // slow threads have no I/O or timer driver, so they spawn it on the node's runtime.
        let task = if threads::is_slow() { shared.env.runtime.spawn(io) } else { tokio::spawn(io) };
        let output = AbortOnDropHandle::new(task).await.ok();
        clock.resume(paused);
        output
    }
}

impl Permit {
    /// Takes a permit from both the plugin's and the node's limit, evicting stalled transforms to make room.
    fn acquire(limits: &WaitLimits, shared: &Shared, client: Client) -> Option<Permit> {
        // Like the permits, memory has a reserve for clients that use few.
        let has_memory = |may_use_reserve| {
            let reserve = if may_use_reserve { limits.max_memory / 4 } else { 0 };
            limits.memory.load(Relaxed) < limits.max_memory.saturating_add(reserve)
        };

        for _ in 0..MAX_EVICTIONS {
            let plugin_permit = limits.waiting.try_acquire_if(client, has_memory);
            let node_permit = shared.env.waiting.try_acquire(client);
            let evict_from = match (plugin_permit, node_permit) {
                (Some(_plugin), Some(_node)) => {
                    shared.waiting.inc();
                    return Some(Permit {
                        _plugin,
                        _node,
                        gauge: shared.waiting.clone(),
                        total_memory: limits.memory.clone(),
                        own_memory: 0,
                    });
                }
                // The plugin is at its limit, so only evicting one of its own transforms helps.
                (None, _) => EvictFrom::Plugin(shared.name.as_str()),
                // The node is at its limit, so a transform of any plugin will do.
                (_, None) => EvictFrom::AnyPlugin,
            };
            let has_evicted = shared.env.parking.evict(evict_from);
            if !has_evicted {
                return None;
            }
        }
        None
    }

    /// Updates this instance's part of the total memory.
    fn set_memory(&mut self, bytes: usize) {
        self.total_memory.fetch_add(bytes.wrapping_sub(self.own_memory), Relaxed);
        self.own_memory = bytes;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gauge.dec();
        self.total_memory.fetch_sub(self.own_memory, Relaxed);
    }
}
