//! The runtime state of each listener: where its streams go, and the rules that apply on the way.
//!
//! Start with [`Service`] in `state.rs`, which `factory.rs` builds from a validated listener. Its [`Target`] holds the
//! address or the connection pools (`round_robin.rs`, `aging_pool.rs`, `port_pools.rs`). `routes.rs` and
//! `path_backend.rs` send some paths elsewhere, `basic_auth.rs` checks passwords, and `rewrite.rs` adapts hosts and
//! paths. The `serve` module applies all of this to each stream.

mod aging_pool;
pub(crate) mod basic_auth;
pub(crate) mod factory;
pub(crate) mod path_backend;
mod port_pools;
pub(crate) mod rewrite;
mod round_robin;
pub(crate) mod routes;
mod state;
mod target;

pub(crate) use state::{IN_PROCESS, MAX_OVERLAP, Service};
pub(crate) use target::Target;
