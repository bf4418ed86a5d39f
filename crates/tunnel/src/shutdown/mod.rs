//! The shutdown of a node or an agent that has no replacement.
//!
//! Such a process's successor starts only after the exit, so any wait without serving is an outage. `tracker.rs`
//! decides how long to wait, from what each stream records in `activity.rs`.

pub mod activity;
mod tracker;

pub use tracker::StreamTracker;
