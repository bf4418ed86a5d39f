//! Bearer token authentication (JWT, RFC 7519) and tenant resolution.
//!
//! Each port has a [`Guard`], which is open, has one shared [`Verifier`], or has one per tenant. A token lists what it
//! may access: `{"piko": {"endpoints": ["a", "b"], "tenant": "acme"}}`. Everything else is denied, unless
//! `allow_all_endpoints` is set for its key.
//!
//! Start at [`Guard::admit`], which takes a request through these modules:
//!
//! 1. `tenancy` selects the tenant, and with it the keys.
//! 2. `verifier` checks the token, with `token`, `signature`, `jwks` and `cache`.
//! 3. `claims` holds what the token grants, with `endpoints` and `ports`.
//! 4. `revocation` and `deletion` refuse revoked tokens, and those of deleted tenants.
//!
//! For the admin port, `scope` decides a token's rights, with `shared_keys` and `former_keys`.

mod cache;
mod claims;
mod config;
mod deletion;
mod denied;
mod endpoints;
mod former_keys;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod guard;
mod id_token;
mod jwks;
mod ports;
mod revocation;
mod scope;
mod shared_keys;
pub mod sign;
mod signature;
mod tenancy;
mod token;
mod verifier;

pub use claims::Claims;
pub use config::{AuthConfig, JwksConfig, KeyError};
pub use denied::Denied;
pub use endpoints::EndpointGrant;
pub use former_keys::FormerKeys;
pub use guard::{Guard, bearer_token};
pub use id_token::{GOOGLE_ISSUERS, IdTokenError, IdTokenVerifier};
pub use jwks::key_set::KeySetError;
pub use jwks::{FetchError, FetchedKeys, Jwks};
pub use ports::PortGrant;
pub use revocation::{Revocation, RevocationKind, RevocationList};
pub use scope::{AdminScope, NotAdmin};
pub use tenancy::{AdmittedRequest, KeyScope};
pub use token::fingerprint;
pub use verifier::{Verifier, VerifyError};

#[cfg(test)]
mod tests;
