//! Host for WebAssembly plugins that authorize, modify and route requests.
//!
//! The contract is `wit/plugin.wit`. [`Host`] loads the configured plugins (`component` validates and compiles, `cache`
//! stores the result) and holds the current [`Chain`]. A request keeps one chain, so the request and its response see
//! the same versions. A chain calls its plugins in order. Each call takes an instance from a `pool` and has a deadline,
//! a memory limit and an overlay of edits that is discarded if it fails. A circuit `breaker` suspends a plugin that
//! keeps failing.
//!
//! The crate is independent of Pingora and the cluster: the node supplies heads and a [`Directory`], and applies the
//! edits. No other crate depends on wasmtime.

mod bindings;
mod breaker;
mod builtin;
#[cfg_attr(not(unix), path = "no_cache.rs")]
mod cache;
mod chain;
mod clock;
mod component;
mod config;
mod directory;
mod engine;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod handles;
mod head;
mod host;
mod idle;
mod imports;
mod inspect;
mod kv;
mod limits;
mod log_limit;
mod metrics;
mod overlay;
mod pool;
mod shared;
mod store;
mod threads;
mod tick_rate;
mod version;
mod wasi;

pub use builtin::{BUILTINS, Builtin, UnknownBuiltin};
pub use chain::{Chain, Outcome, ResponseChain};
pub use component::{Hooks, LoadError};
pub use config::{Isolation, OnError, PluginConfig};
pub use directory::Directory;
pub use head::{RequestHead, ResponseHead};
pub use host::status::PluginStatus;
pub use host::{Host, HostError, HostOptions, ReloadCounts, When};
pub use inspect::{ComponentInfo, default_cache, inspect};
pub use overlay::{Answer, Edit};
