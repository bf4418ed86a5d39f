//! Calls that wait for a backend or the store.
//!
//! A waiting call keeps its instance, but gives up its `max_instances` permit for one of `max_waiting`, so a slow
//! backend does not block the plugin's other calls. The wait is not charged to the call's CPU timeout.

use std::sync::Arc;

use prometheus::IntGauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::clock::CallClock;
use crate::config::PluginConfig;
use crate::limits::{MAX_STORE_OPERATIONS, MAX_WAITING_MEMORY};
use crate::shared::Shared;
use crate::threads;

/// The error that aborts a call which waits too often.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error("sent more than max_fetches ({0}) backend requests in one call")]
    Fetches(u32),
    #[error("made more than {MAX_STORE_OPERATIONS} store operations in one call")]
    StoreOperations,
}

/// The limits of one plugin version.
pub(crate) struct WaitLimits {
    max_fetches: u32,
    waiting: Arc<Semaphore>,
    pub(crate) detached: Arc<Semaphore>,
    /// Bodies being buffered.
    pub(crate) buffering: Semaphore,
}

/// The waits of one call.
#[derive(Default)]
pub(crate) struct Waits {
    fetches: u32,
    store_operations: u32,
    /// The `max_instances` permit, held until the first wait.
    running: Option<OwnedSemaphorePermit>,
    /// Held from the first wait to the end of the call.
    permit: Option<Box<Permit>>,
    /// A backend or the store failed, which then likely explains an error from the hook.
    pub(crate) dependency_failed: bool,
}

struct Permit {
    _plugin: OwnedSemaphorePermit,
    _node: OwnedSemaphorePermit,
    gauge: IntGauge,
}

impl WaitLimits {
    pub(crate) fn new(config: &PluginConfig) -> WaitLimits {
        let permits = || Semaphore::new(config.max_waiting as usize);
        let (waiting, detached) = (Arc::new(permits()), Arc::new(permits()));
        WaitLimits { max_fetches: config.max_fetches, waiting, detached, buffering: permits() }
    }
}

impl Waits {
    pub(crate) fn new(running: OwnedSemaphorePermit) -> Waits {
        Waits { running: Some(running), ..Waits::default() }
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

    /// Waits for `io`. Returns `None` at once if too many calls are waiting.
    pub(crate) async fn wait<T: Send + 'static>(
        &mut self,
        (limits, shared): (&WaitLimits, &Shared),
        clock: &mut CallClock,
        io: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if self.permit.is_none() {
            self.permit = Some(Box::new(Permit::acquire(limits, shared)?));
            self.running = None;
        }
        let paused = clock.pause();
        // The slow threads have no I/O or timer driver.
        let output = match threads::is_slow() {
            true => AbortOnDropHandle::new(shared.env.runtime.spawn(io)).await.ok(),
            false => Some(io.await),
        };
        clock.resume(paused);
        output
    }
}

impl Permit {
    fn acquire(limits: &WaitLimits, shared: &Shared) -> Option<Permit> {
        if shared.memory.get() > MAX_WAITING_MEMORY && shared.waiting.get() > 0 {
            return None;
        }
        let _plugin = limits.waiting.clone().try_acquire_owned().ok()?;
        let _node = shared.env.waiting.clone().try_acquire_owned().ok()?;
        shared.waiting.inc();
        Some(Permit { _plugin, _node, gauge: shared.waiting.clone() })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}
