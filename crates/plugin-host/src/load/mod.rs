//! Reading, validating, compiling and caching components.
//!
//! `source` gets the bytes, and `component` validates, compiles and links them, with the wasmtime `engine` and the
//! `cache` of compiled code. `identity_headers` knows the headers that the built-in plugins reserve.

#[cfg_attr(not(unix), path = "no_cache.rs")]
pub(crate) mod cache;
pub(crate) mod component;
pub(crate) mod engine;
pub(crate) mod identity_headers;
pub(crate) mod source;
