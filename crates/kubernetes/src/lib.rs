//! Listeners from Kubernetes Services and Ingresses.
//!
//! ```text
//! watch ──► plan ──► claims ──► the agent's reconciler ──► status and events
//! ```
//!
//! There is no leader. Every replica derives the same listeners from the same objects, and writes the same status.

mod api;
mod claims;
mod controller;
mod plan;
mod report;
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;
mod watch;

pub use controller::{Kubernetes, SetupError};
