//! Matchers for names, addresses and claims, shared by configuration checks and policies.

pub(crate) mod claims;
pub(crate) mod networks;
pub(crate) mod pattern;
