//! Stream adapters, bidirectional copy and DNS lookups.

pub mod abort;
pub mod copy;
pub(crate) mod deferred_write_error;
pub mod dns;
pub(crate) mod tls;
