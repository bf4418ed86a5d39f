//! Listeners from the labels of Docker containers.
//!
//! Start with `watch.rs`, which follows the engine (`engine.rs`) and keeps its containers in `inventory.rs`.
//! `services.rs` groups them into services, and `containers.rs` translates each into a listener.

mod containers;
mod engine;
mod inventory;
mod services;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
mod watch;

pub use watch::Docker;
