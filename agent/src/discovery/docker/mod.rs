//! Listeners from the labels of Docker containers.

mod containers;
mod engine;
mod inventory;
mod services;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
mod watch;

pub use watch::Docker;
