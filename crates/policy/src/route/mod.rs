//! The compiled routes of an entry.
//!
//! `compiled.rs` has one route and its action, and `webdav.rs` keeps a COPY or MOVE from writing past a route. The step
//! in `steps/routes.rs` selects a route, and `admission/evaluate.rs` follows those that forward the request.

mod compiled;
pub(crate) mod webdav;

pub(crate) use compiled::{Action, Route};
