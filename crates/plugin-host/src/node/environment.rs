//! The parts of a node that all of its plugins share.

use std::sync::Arc;

use piko_store::StoreHandle;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::cpu::threads;
use crate::isolation::fairness::FairLimit;
use crate::isolation::stalled::Parking;
use crate::node::directory::Directory;
use crate::node::metrics::Metrics;
use crate::node::time::Clock;

/// The services and limits that all plugins of a node share.
pub(crate) struct Environment {
    pub(crate) directory: Arc<dyn Directory>,
    pub(crate) store: Option<Arc<StoreHandle>>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) metrics: Metrics,
    /// Permits for waiting calls of all plugins, which bound the engine's instances.
    pub(crate) waiting: Arc<FairLimit>,
    pub(crate) parking: Arc<Parking>,
    /// The runtime that started the host.
    pub(crate) runtime: Handle,
    /// Work that outlives its request, for shutdown to wait on.
    pub(crate) background: TaskTracker,
}

impl Environment {
    /// Runs work that no request waits for, on the current worker if there is one.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        match Handle::try_current() {
            Ok(current) if !threads::is_slow() => self.background.spawn_on(work, &current),
            _ => self.background.spawn_on(work, &self.runtime),
        };
    }
}
