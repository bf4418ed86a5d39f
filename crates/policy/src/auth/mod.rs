//! Authentication methods of `access.any_of`.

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
