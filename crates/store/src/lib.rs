//! Client for the optional Redis or Valkey server that nodes share for rate limits, counters and key-value data.
//!
//! Every operation is atomic, bounded by `store.timeout`, and never retried, since most are not idempotent.

mod config;
mod connection;
mod connector;
mod handle;
mod server;
mod sharding;
mod store;

pub use config::{OnError, StoreConfig};
pub use connection::StoreError;
pub use handle::StoreHandle;
pub use store::Store;
