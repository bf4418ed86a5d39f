//! The authentication methods of `access.any_of`.
//!
//! Start with `method.rs`, which lists the methods, and `request.rs`, which has their input and result. `basic/`,
//! `client_cert.rs`, `forward/`, `login.rs` and `plugin.rs` implement one method each. `steps/any_of.rs` tries them in
//! order, and `denial.rs` picks the response if all fail.
//!
//! `file_credential.rs` remembers a certificate or password, so that a reload can withdraw it. `session_claims.rs`
//! decides which claims a login session keeps.
//!
//! A new method also needs edits that the compiler does not ask for:
//!
//! - `config/access.rs` has its key and validation, and `Method::new` needs an arm before the last one.
//! - `simulate.rs` and the command `piko explain` list the methods' names.
//! - The gateway's `config/weakened/` compares two settings of a method, to report a reload that admits more.
//! - If it has a secret or a key file, the gateway's `dynamic/compile/digest.rs` and `inline_secrets.rs` of
//!   `piko-config` must know it, and `file_credential.rs` must if its removal is to close open streams.

pub(crate) mod basic;
pub(crate) mod client_cert;
pub(crate) mod denial;
pub(crate) mod file_credential;
pub(crate) mod forward;
pub(crate) mod login;
pub(crate) mod method;
pub(crate) mod plugin;
pub(crate) mod request;
pub(crate) mod session_claims;
