//! Host for WebAssembly plugins that authorize, modify and route requests.
//!
//! The contracts are in `wit/`. [`Host`] loads the configured plugins (`source` reads, `component` validates and compiles,
//! `cache` stores the result) and holds the current [`Chain`]. A request keeps one chain in its [`Exchange`], so all its
//! hooks see the same versions. Each call takes an `instance` from a `pool` and has a deadline, a memory limit and a
//! `subject` whose edits are discarded if it fails. It reaches the outside only through its `grants`, and may `wait` for
//! them. `fairness` and the circuit `breaker` keep one client from failing the others.
//!
//! The crate is independent of Pingora and the cluster: the node supplies heads and a [`Directory`], and applies the
//! edits. No other crate depends on wasmtime.

mod admission;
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
mod environment;
mod exchange;
mod exports;
mod failure;
mod fairness;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod grants;
mod handles;
mod head;
mod hooks;
mod host;
mod idle;
mod imports;
mod inspect;
mod instance;
mod kv;
mod limits;
mod log_limit;
mod memo;
mod metrics;
mod overlay;
mod pool;
mod released;
mod remote;
mod request_state;
mod shared;
mod source;
mod spares;
mod stalled;
mod store;
mod subject;
mod threads;
mod tick_rate;
mod time;
mod unload;
mod version;
mod wait;
mod wasi;

pub use builtin::{BUILTINS, Builtin, UnknownBuiltin};
pub use chain::{Chain, ListenOutcome};
pub use component::LoadError;
pub use config::{Isolation, KvScope, OnError, PluginConfig};
pub use directory::{Directory, SendError};
pub use exchange::{BodyError, Exchange, Outcome, ReadBody, Response, Rewrite};
pub use failure::PluginError;
pub use grants::config::{BackendConfig, SecretConfig};
pub use head::{Certificate, Completion, Listener, Protocol, RequestHead, ResponseHead, TlsInfo};
pub use hooks::Hooks;
pub use host::status::PluginStatus;
pub use host::{Host, HostError, HostOptions, ReloadCounts, When};
pub use inspect::{ComponentInfo, default_cache, inspect};
#[doc(hidden)] // The name up to release 0.3.0, in `piko_gateway::plugin_host`.
pub use overlay::LocalResponse as Answer;
pub use overlay::{Edit, LocalResponse};
pub use piko_body::BodyStream;
pub use released::Hook;
pub use remote::{Remote, RemoteError};
pub use request_state::RequestState;
pub use subject::Fallbacks;
pub use time::Clock;
