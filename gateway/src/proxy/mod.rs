//! The request path on the node that the client reached. Start at [`lifecycle`], which implements Pingora's
//! `ProxyHttp` and calls the other modules in order.
//!
//! An *endpoint attempt* is one admission and its forwarding. A plugin's retry or a fallback starts another one from a
//! *checkpoint*, which was saved during admission. Within each, `route::dispatch` may try several upstreams.
//!
//! These modules do the work:
//!
//! - [`admission`] decides whether a request is served, and by which endpoint. Its result is in [`admitted`].
//! - [`forward`] exchanges the request and the response with an upstream.
//! - [`readmission`] starts a plugin's retry or a fallback after an attempt has failed.
//! - [`reply`] sends a [`local_reply`], which is a response that this node generates.
//! - [`filter`] has the plugins' hooks and the node's own edits of requests and responses.
//! - [`telemetry`] writes the access log and the traces.
//!
//! These hold the state:
//!
//! - [`gateway`] has what all requests of a worker share, and [`worker`] rebuilds that after a reload.
//! - [`context`] has the state of one request, including its current [`endpoint_attempt`] and, in [`reroutes`], what
//!   outlasts an attempt.
//! - [`body`] has the bodies that filters work on.
//!
//! The remaining files each have one rule that several phases apply. For example, [`views`] derives the headers that
//! plugins and the service get, and [`grpc_error`] converts errors for gRPC clients.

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
