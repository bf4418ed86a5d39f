//! The shutdown of a node or an agent that has no replacement.
//!
//! Its successor starts only after the exit, so any wait without serving is an outage.

pub mod activity;
mod tracker;

pub use tracker::StreamTracker;
