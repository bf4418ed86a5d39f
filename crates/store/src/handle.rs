//! The node's current store, replaced on reload.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use piko_telemetry::metrics::counters;
use piko_units::Invalid;
use prometheus::{IntCounterVec, Registry};

use crate::config::StoreConfig;
use crate::connection::Connection;
use crate::connector::Connector;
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

    /// Reads the files of a configuration, for [`StoreHandle::replace`]. The connection is kept if nothing changed, and
    /// otherwise opened on first use.
    ///
    /// # Errors
    /// If a setting is invalid, or a TLS file cannot be used.
    pub fn load(&self, config: &StoreConfig) -> Result<Option<Arc<Store>>, Invalid> {
        if let Some(same) = self.current().filter(|store| store.config == *config) {
            return Ok(Some(same));
        }
        Ok(Connector::load(config)?.map(|connector| {
            let connection = Connection::new(connector, config.timeout.into(), self.operations.clone());
            Arc::new(Store { config: config.clone(), connection })
        }))
    }

    /// Makes `store` the current store.
    pub fn replace(&self, store: Option<Arc<Store>>) {
        self.current.store(store);
    }

    /// The current store.
    pub fn current(&self) -> Option<Arc<Store>> {
        self.current.load_full()
    }
}
