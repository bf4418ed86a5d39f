//! Cluster state and its replication, as a pure state machine: no I/O, runtime or clock.
//!
//! Each node owns one table that maps endpoints to upstreams, and only the owner changes it. [`Replicator`] consumes
//! inputs (membership events, messages, local changes, timeouts) and emits actions (packets to send, tables to pull).
//! The gateway drives it over memberlist. The simulation in `tests/` drives up to ten nodes over a network that drops,
//! duplicates and reorders packets. See `docs/internals/cluster.md` for the algorithm and its invariants.

pub mod encoding;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod hop;
mod job;
mod local;
mod lost_endpoints;
mod member;
pub mod message;
mod names;
mod node;
mod remote;
mod replicate;
mod state;
#[cfg(test)]
mod tests;
mod time;
mod transition;
mod view;

pub use hop::Hop;
pub use message::{Change, Identity, Link, Listing, MAX_AGENTS, Message};
pub use names::Names;
pub use node::{Load, RemoteNode, RemoteRoute, Status};
pub use replicate::{Action, Config, Event, POLL_INTERVAL, POLL_RETRY_DELAY, Replicator};
pub use state::apply::IgnoreReason;
pub use state::{Caps, State};
pub use time::Time;
pub use transition::Transition;
pub use view::{FirstTable, NodeView, Totals};
