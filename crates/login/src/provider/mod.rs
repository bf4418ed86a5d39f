//! The exchange with the OpenID Connect provider.

pub(crate) mod discovery;
pub(crate) mod oidc;
mod transport;
