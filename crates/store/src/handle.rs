//! The node's current store, replaced on reload.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use piko_telemetry::metrics::counters;
use prometheus::{IntCounterVec, Registry};

use crate::config::StoreConfig;
use crate::connection::Connection;
use crate::store::Store;

/// The store of the current configuration, if it has one.
pub struct StoreHandle {
    current: ArcSwapOption<Store>,
    operations: IntCounterVec,
}

impl StoreHandle {
    /// Creates a handle without a store.
    pub fn new(registry: &Registry) -> StoreHandle {
        let operations = counters(
            registry,
            "piko_store_operations_total",
            "Operations on the shared store by result: ok, error",
            &["result"],
        );
        StoreHandle { current: ArcSwapOption::empty(), operations }
    }

    /// Applies a validated configuration. The connection is kept if nothing changed, and otherwise opened on first use.
    pub fn configure(&self, config: &StoreConfig) {
        if self.current().is_some_and(|store| store.config == *config) {
            return;
        }
        let store = config.client().ok().flatten().map(|client| Store {
            config: config.clone(),
            connection: Connection::new(client, config.timeout.into(), self.operations.clone()),
        });
        self.current.store(store.map(Arc::new));
    }

    /// The current store.
    pub fn current(&self) -> Option<Arc<Store>> {
        self.current.load_full()
    }
}
