//! Endpoint policies: access, routes, limits, CORS and header edits.
//!
//! [`set`] compiles each entry of `proxy.endpoints` into an [`entry`]. [`evaluate`] takes a request through the entries
//! that match its endpoint, and records the result in a [`state`]. It needs no connection, so `piko explain` and
//! `piko config test` run the same code through [`simulate`]. [`last_hop`] enforces the policies of agents' listeners.

pub(crate) mod auth;
pub(crate) mod cors;
pub(crate) mod entry;
pub(crate) mod evaluate;
pub(crate) mod headers;
pub(crate) mod last_hop;
pub(crate) mod limit;
pub(crate) mod request;
pub(crate) mod route;
pub(crate) mod rule;
pub(crate) mod set;
pub(crate) mod simulate;
pub(crate) mod state;
