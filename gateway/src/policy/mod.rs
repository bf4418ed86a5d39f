//! Endpoint policies: access, routes, limits, CORS and header edits.
//!
//! [`set`] compiles each entry of `proxy.endpoints` into an [`entry`]. [`evaluate`] takes a request through the entries
//! that match its endpoint, and records the result in a [`state`]. It needs no connection, so `piko explain` and
//! `piko config test` run the same code through [`simulate`]. [`last_hop`] enforces the policies of agents' listeners.

#[path = "../../../crates/policy/src/auth/mod.rs"]
pub(crate) mod auth;
#[path = "../../../crates/policy/src/cors.rs"]
pub(crate) mod cors;
#[path = "../../../crates/policy/src/entry.rs"]
pub(crate) mod entry;
#[path = "../../../crates/policy/src/evaluate.rs"]
pub(crate) mod evaluate;
#[path = "../../../crates/policy/src/steps/headers.rs"]
pub(crate) mod headers;
pub(crate) mod last_hop;
#[path = "../../../crates/policy/src/limit/mod.rs"]
pub(crate) mod limit;
#[path = "../../../crates/policy/src/request.rs"]
pub(crate) mod request;
#[path = "../../../crates/policy/src/route.rs"]
pub(crate) mod route;
#[path = "../../../crates/policy/src/rule.rs"]
pub(crate) mod rule;
#[path = "../../../crates/policy/src/set.rs"]
pub(crate) mod set;
#[path = "../../../crates/policy/src/simulate.rs"]
pub(crate) mod simulate;
#[path = "../../../crates/policy/src/state.rs"]
pub(crate) mod state;
