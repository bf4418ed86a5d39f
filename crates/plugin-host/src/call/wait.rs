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
use crate::isolation::stalled::Buffers;
use crate::limits::MAX_STORE_OPERATIONS;
use crate::node::shared::Shared;

/// Shorter sleeps return at once. Language runtimes use them to yield.
const MIN_SLEEP: Duration = Duration::from_millis(1);
/// Transforms that one call may evict to get a permit.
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

/// The limits of one plugin version.
pub(crate) struct WaitLimits {
    max_fetches: u32,
    max_sleep: Duration,
    waiting: Arc<FairLimit>,
    pub(crate) detached: Arc<FairLimit>,
    /// The linear memory of the instances that wait, and its limit.
    memory: (Arc<AtomicUsize>, usize),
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
    /// Held until the first wait.
    running: Option<Running>,
    /// Held from the first wait to the end of the call, or of the body that the instance transforms.
    permit: Option<Box<Permit>>,
    /// A backend or the store failed, which then likely explains an error from the hook.
    pub(crate) dependency_failed: bool,
    /// It is boxed because most calls need none.
    pub(crate) flights: Option<Box<CallFlights>>,
}

/// The permits of a running call.
pub(crate) struct Running {
    pub(crate) _instance: OwnedSemaphorePermit,
    pub(crate) _class: Option<OwnedSemaphorePermit>,
}

struct Permit {
    _plugin: FairPermit,
    _node: FairPermit,
    gauge: IntGauge,
    /// The total, and this instance's part.
    memory: (Arc<AtomicUsize>, usize),
}

impl WaitLimits {
    pub(crate) fn new(config: &PluginConfig) -> WaitLimits {
        let [waiting, detached] = [config.max_waiting; 2].map(FairLimit::new);
        let max_memory = config.max_waiting_memory.0 as usize;
        WaitLimits {
            max_fetches: config.max_fetches,
            max_sleep: config.max_sleep.into(),
            waiting,
            detached,
            memory: (Arc::default(), max_memory),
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
    pub(crate) fn pin(&mut self, (limits, shared): (&WaitLimits, &Shared)) -> bool {
        if self.permit.is_none() {
            self.permit = Permit::acquire(limits, shared, self.client).map(Box::new);
        }
        if let Some(Permit { memory: (total, own), .. }) = self.permit.as_deref_mut() {
            total.fetch_add(self.memory.wrapping_sub(std::mem::replace(own, self.memory)), Relaxed);
            self.running = None;
        }
        self.permit.is_some()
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

    /// Suspends the call. A stopped clock moves forward instead.
    pub(crate) async fn sleep(
        &mut self,
        (limits, shared): (&WaitLimits, &Shared),
        clock: &mut CallClock,
        duration: Duration,
    ) -> Result<(), LimitExceeded> {
        self.slept = self.slept.saturating_add(duration);
        if self.slept > limits.max_sleep {
            return Err(LimitExceeded::Sleep(limits.max_sleep));
        }
        if shared.env.clock.advance(duration) || duration < MIN_SLEEP {
            return Ok(());
        }
        // Lazy, so that the timer starts on a runtime that has them.
        let sleep = async move { tokio::time::sleep(duration).await };
        self.wait((limits, shared), clock, sleep).await.ok_or(LimitExceeded::Waiting)
    }

    /// Waits for `io`. Returns `None` at once if too many calls are waiting.
    pub(crate) async fn wait<T: Send + 'static>(
        &mut self,
        (limits, shared): (&WaitLimits, &Shared),
        clock: &mut CallClock,
        io: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if !self.pin((limits, shared)) {
            return None;
        }
        let paused = clock.pause();
        // In a task, because the pages that `io` would touch on the instance's stack stay resident. The slow threads
        // have no I/O or timer driver.
        let task = if threads::is_slow() { shared.env.runtime.spawn(io) } else { tokio::spawn(io) };
        let output = AbortOnDropHandle::new(task).await.ok();
        clock.resume(paused);
        output
    }
}

impl Permit {
    fn acquire(limits: &WaitLimits, shared: &Shared, client: Client) -> Option<Permit> {
        // Like the permits, memory has a reserve for other clients.
        let (total, max) = &limits.memory;
        let has_memory = |may_use_reserve| {
            total.load(Relaxed) < max.saturating_add(if may_use_reserve { max / 4 } else { 0 })
        };
        for _ in 0..MAX_EVICTIONS {
            let among = match (
                limits.waiting.try_acquire_if(client, has_memory),
                shared.env.waiting.try_acquire(client),
            ) {
                (Some(_plugin), Some(_node)) => {
                    shared.waiting.inc();
                    return Some(Permit {
                        _plugin,
                        _node,
                        gauge: shared.waiting.clone(),
                        memory: (total.clone(), 0),
                    });
                }
                (None, _) => Some(shared.name.as_str()),
                (_, None) => None,
            };
            shared.env.parking.evict(among).then_some(())?;
        }
        None
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gauge.dec();
        self.memory.0.fetch_sub(self.memory.1, Relaxed);
    }
}
