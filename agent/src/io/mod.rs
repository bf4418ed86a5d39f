//! Stream adapters, bidirectional copy and DNS lookups.

pub(crate) mod abort;
pub(crate) mod copy;
pub(crate) mod datagram;
pub(crate) mod deferred_write_error;
pub(crate) mod dns;
pub(crate) mod tls;
