//! Incremental HTTP/1 decoders (RFC 9112), shared by the node's server and the agent's client.

pub mod body;
pub mod lines;
