//! The passage of one request through the chain: request hooks, response hooks, then observation and completion.
//!
//! Start with [`Exchange`] in `state`, which the node keeps for each attempt of a request. The hooks run in this order:
//!
//! 1. `request` is the node's interface to the request hooks, which `pass` runs. A policy calls `authenticate`, and
//!    `waivers` decides whether that call replaces the plugin's `on-request`.
//! 2. `response` runs the hooks for a service's response, and `local` those for any other response.
//! 3. `observer` runs the hooks that never delay the request.
//!
//! In both directions, `body` buffers a body for a hook, `transform` streams one through a plugin, and `plain` removes
//! its content coding.
//!
//! A retry or a fallback is another attempt, which starts from a `checkpoint`. `retry` is how a plugin requests one,
//! and `reroutes` has the rules. A request's *way* is the endpoints that it has been at. `way` derives from them whose
//! additions must be withheld from the present endpoint, and `target` withholds those in the query.
//!
//! `compat` keeps the methods of earlier releases, for callers that have no header log.

mod authenticate;
mod body;
mod checkpoint;
mod compat;
mod local;
mod observer;
mod pass;
mod plain;
mod plugin_set;
mod request;
mod reroutes;
mod response;
mod retry;
mod state;
mod target;
mod transform;
mod waivers;
mod way;

pub use authenticate::Authentication;
pub use body::{BodyError, ReadBody};
pub use checkpoint::Checkpoint;
pub use pass::{Outcome, Rewrite};
pub use request::RequestHooks;
pub use reroutes::{Checkpoints, Restart, SavedAttempt};
pub use response::Response;
pub use retry::{Retries, Retry};
pub use state::Exchange;
pub use target::ForeignSecret;
