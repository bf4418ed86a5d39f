//! The log of the edits to a request's headers.
//!
//! Admission leaves the client's headers unchanged. It appends each edit to a [`HeaderLog`] with its [`Author`], and
//! [`HeaderLog::view`] gives each [`Recipient`] its headers.
//!
//! Start with `record.rs`, which has the log, and then read `view.rs`, which has every rule. `edit.rs` has a single
//! edit, and `credential.rs` recognizes the values that must not reach another endpoint.

mod credential;
mod edit;
mod record;
#[cfg(test)]
mod tests;
mod view;

pub use self::credential::looks_like_credential;
pub use self::edit::Edit;
pub use self::record::{Author, Foreign, HeaderLog, PasswordOwner, Position, Provenance};
pub use self::view::Recipient;
