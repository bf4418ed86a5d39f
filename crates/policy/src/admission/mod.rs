//! The admission of one request by a policy set.
//!
//! Start with `evaluate.rs`, which takes the request through the steps and records the result in the state of
//! `state.rs`. The other files follow a request's life:
//!
//! 1. `foreign_page.rs` withholds what a browser has added for the page of another endpoint, before any step runs.
//! 2. `departure.rs` records a plugin's reroute, after which the request is evaluated again.
//! 3. `authorize.rs` is the last check, and `token_holder.rs` then names a token's subject to the service.
//! 4. `attempts.rs` carries the state over to a retry or a fallback.

mod attempts;
pub(crate) mod authorize;
pub(crate) mod departure;
pub(crate) mod evaluate;
pub(crate) mod foreign_page;
pub(crate) mod state;
pub(crate) mod token_holder;
