//! The compiled form of `proxy.endpoints`.
//!
//! Start with `policy_set.rs`. A [`PolicySet`] holds one entry (`entry.rs`) for each pattern, and a lookup returns the
//! entries that match an endpoint (`endpoint.rs`). `protocols.rs` and `protection.rs` draw conclusions from such a
//! lookup that need no request.

pub(crate) mod endpoint;
pub(crate) mod entry;
mod policy_set;
pub(crate) mod protection;
pub(crate) mod protocols;

pub use policy_set::{PolicySet, Settings};
