//! The request path on the node that the client reached. Start at [`lifecycle`].
//!
//! - [`crate::downstream::head`] parses the request head, and [`admission`] authenticates and authorizes it.
//! - [`policy`] lists the [`filter`]s of an endpoint.
//! - [`forward`] exchanges the request and response with an upstream.
//! - [`local_reply`] builds this node's own responses.

mod access_log;
mod admission;
mod body_buffer;
mod context;
pub(crate) mod endpoint_map;
mod explain;
mod filter;
mod forward;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gateway;
mod lifecycle;
mod local_reply;
mod policy;
pub(crate) mod rules;
pub(crate) mod snapshot;
mod trace;

pub(crate) use explain::Explainer;
pub(crate) use local_reply::pages::{Pages, PagesError};
pub(crate) use rules::Rules;
pub(crate) use snapshot::PreparedConfig;
