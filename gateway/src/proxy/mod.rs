//! The request path on the node that the client reached. Start at [`lifecycle`].
//!
//! - [`admission`] decides whether a request is served, and by which endpoint.
//! - [`filter`] has the plugins' hooks and the node's own edits of heads.
//! - [`views`] gives plugins and the service their headers, from the log of edits.
//! - [`forward`] exchanges the request and response with an upstream.
//! - [`readmission`] replaces an [`endpoint_attempt`] with a retry or a fallback. [`reroutes`] has what outlasts them.
//! - [`local_reply`] builds this node's own responses.

mod admission;
mod admitted;
mod agent_token;
mod aliases;
mod body;
mod context;
mod distrust;
mod endpoint_attempt;
mod filter;
mod forward;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gateway;
mod grpc_error;
mod lifecycle;
mod local_reply;
mod readmission;
mod reply;
mod reroutes;
mod telemetry;
mod views;
pub(crate) mod worker;
