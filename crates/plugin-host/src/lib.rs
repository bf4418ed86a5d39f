//! Host for WebAssembly plugins that authorize, modify and route requests.
//!
//! The contracts are in `wit/`. [`Host`] loads the configured plugins and holds the current [`Chain`]. A request keeps
//! one chain in its [`Exchange`], so all its hooks see the same versions.
//!
//! A call of a hook passes through these modules, which is also a good order to read them in:
//!
//! 1. `exchange` decides which hook runs next, and describes the call in a `Subject`.
//! 2. `version` is the loaded plugin. It counts and logs failures, and applies `on_error`.
//! 3. `instances` admits the call, takes an instance from the pool and runs it.
//! 4. `call` has the state of the running call, with its deadline, its memory limit and its edits.
//! 5. `imports` implements the functions that the plugin calls. They reach the outside only through its `grants`.
//!
//! If the call succeeds, `exchange` applies its edits. Otherwise they are discarded.
//!
//! Beside that path, `load` reads, validates, compiles and caches components, `cpu` accounts for their time, and
//! `isolation` has the fair queues and the circuit breaker that keep one client from failing the others.
//!
//! The crate is independent of Pingora and the cluster: the node supplies heads and a [`Directory`], and applies the
//! edits, which [`RequestHooks`] append to its log. No other crate depends on wasmtime.

mod builtin;
mod call;
mod chain;
mod config;
mod contract;
mod cpu;
mod exchange;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod grants;
mod host;
mod imports;
mod inspect;
mod instances;
mod isolation;
mod limits;
mod load;
mod node;
mod remote;
mod version;

pub use builtin::{BUILTINS, Builtin, UnknownBuiltin};
pub use call::failure::PluginError;
pub use call::subject::{Fallbacks, Retryable};
pub use chain::{Chain, ListenOutcome};
pub use config::grants::{BackendConfig, SecretConfig};
pub use config::{Isolation, KvScope, OnError, PluginConfig};
pub use contract::head::{
    Certificate, Completion, Generation, Listener, Protocol, RequestHead, ResponseHead, TlsInfo,
};
pub use contract::hooks::Hooks;
#[doc(hidden)] // `piko_gateway::plugin_host` has released the type under this name.
pub use contract::overlay::LocalResponse as Answer;
pub use contract::overlay::LocalResponse;
pub use contract::released::Hook;
pub use contract::request_state::RequestState;
pub use contract::upstream::ChosenUpstream;
pub use exchange::{
    Authentication, BodyError, Checkpoint, Checkpoints, Exchange, ForeignSecret, Outcome, ReadBody,
    RequestHooks, Response, Restart, Retries, Retry, Rewrite, SavedAttempt,
};
pub use host::auth_methods::AuthMethods;
pub use host::status::PluginStatus;
pub use host::{Host, HostError, HostOptions, ReloadCounts, When};
pub use inspect::{ComponentInfo, default_cache, inspect};
pub use load::component::LoadError;
pub use node::directory::{Directory, SendError, UpstreamIds};
pub use node::time::Clock;
pub use piko_body::BodyStream;
pub use piko_wire::header_log::Edit;
pub use remote::{Remote, RemoteError};
