//! Services in the agent's own process, and what they learn about a request.

pub(crate) mod body;
pub(crate) mod client_addr;
pub(crate) mod client_pools;
pub(crate) mod handler;

/// Bytes buffered in each direction of an in-process connection.
pub(crate) const IN_PROCESS_BUFFER: usize = 128 << 10;
