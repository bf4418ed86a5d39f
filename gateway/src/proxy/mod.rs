//! The path of a request on the node that its client reached, phase by phase.

mod access_log;
mod admission;
mod context;
mod endpoint_map;
mod explain;
mod filter;
mod forward;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod gateway;
pub(crate) mod head;
mod lifecycle;
pub(crate) mod limiter;
mod local_reply;
pub(crate) mod rules;
pub(crate) mod snapshot;
mod trace;

pub(crate) use explain::{Explainer, Question};
pub(crate) use local_reply::pages::{Pages, PagesError};
pub(crate) use rules::Rules;
pub(crate) use snapshot::PreparedConfig;
