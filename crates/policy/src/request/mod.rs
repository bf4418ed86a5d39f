//! The request as policies see it.
//!
//! Start with `policy_request.rs`, which has the input of every step and the ways to stop a request.
//! `client_address.rs` decides how far the client's address can be believed, and `body.rs` names the bodies that steps
//! can filter.

pub(crate) mod body;
pub(crate) mod client_address;
mod policy_request;

pub(crate) use policy_request::Assumed;
pub use policy_request::{PolicyRequest, Stop};
