//! Reading, validating, compiling and caching components.

#[cfg_attr(not(unix), path = "no_cache.rs")]
pub(crate) mod cache;
pub(crate) mod component;
pub(crate) mod engine;
pub(crate) mod identity_headers;
pub(crate) mod source;
