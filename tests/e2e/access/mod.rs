//! Tokens, tenants, logins and other guards.

mod addresses;
mod admission;
mod admission_property;
mod anonymous_forward;
pub(crate) mod auth;
mod client_cert;
mod damaged_files;
mod forward_auth;
mod grants;
pub(crate) mod login;
pub(crate) mod login_github;
pub(crate) mod login_provider;
mod login_providers;
pub(crate) mod methods;
mod pages;
mod removal;
mod resume;
mod revocation;
mod tenants;
mod tokens;
